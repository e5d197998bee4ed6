// Submits texts so that nothing stays stored if the person cancels, even if the request has arrived or is under way.
// The page first asks for the ids that the texts would get. Those whose submission is never confirmed are withdrawn,
// also after a reload or an outage, and the server refuses a late request that names them.

import { storage } from "./drafts.js";
import { send, usePolling } from "./live.js";
import { useEffect, useLayoutEffect, useState } from "./vendor/htm-preact.js";

// Each storage item with this prefix has ids that are to be withdrawn.
const prefixOf = (me) => `dcnr-canceled/${me.person}/`;
// Each one with this prefix has those that an open dialog, in any tab, has sent without getting a confirmation.
const unconfirmedPrefixOf = (me) => `dcnr-unconfirmed/${me.person}/`;
const canceledIds = (me) => storage.names(prefixOf(me)).flatMap(storage.get);

async function withdrawCanceled(me) {
  for (const item of storage.names(prefixOf(me))) {
    await send("api/v1/submissions/cancel", { submissions: storage.get(item) ?? [] }, { once: true });
    storage.set(item);
  }
}

// Keeps every dialog from withdrawing these ids: the same text has the same id, whichever tab has submitted it.
function markConfirmed(me, ids) {
  for (const item of [prefixOf(me), unconfirmedPrefixOf(me)].flatMap(storage.names)) {
    const left = storage.get(item)?.filter((id) => !ids.includes(id));
    storage.set(item, left?.length ? left : undefined);
  }
}

// After a failure, the ids stay for the next try.
const tryWithdrawing = (me) => me && withdrawCanceled(me).catch(() => {});

// Withdraws the person's canceled submissions as soon as the server answers, whichever view is open.
export function useCanceledSubmissions(me) {
  usePolling(() => tryWithdrawing(me), [me?.person]);
  useEffect(() => {
    const onOnline = () => tryWithdrawing(me);
    addEventListener("online", onOnline);
    return () => removeEventListener("online", onOnline);
  }, [me?.person]);
}

// Returns `submit(write, path, body)` for a dialog, which is like `write` of `useWrite`. What has not been confirmed
// when the dialog or the page is gone counts as canceled.
export function useSubmit(me) {
  const [item] = useState(() => unconfirmedPrefixOf(me) + Math.random());
  useLayoutEffect(() => {
    function cancel() {
      const ids = storage.get(item);
      if (!ids) return;
      storage.set(item);
      storage.set(prefixOf(me) + ids[0], ids);
      tryWithdrawing(me);
    }
    const onPageHide = ({ persisted }) => persisted || cancel();
    addEventListener("pagehide", onPageHide);
    return () => {
      removeEventListener("pagehide", onPageHide);
      cancel();
    };
  }, []);
  return async function submit(write, path, body) {
    let planned = await write(`${path}/ids`, body);
    if (canceledIds(me).some((id) => planned.submissions.includes(id))) {
      await withdrawCanceled(me); // The same text then gets another id.
      planned = await write(`${path}/ids`, body);
    }
    if (planned.unknown.length) storage.set(item, [...new Set([...(storage.get(item) ?? []), ...planned.unknown])]);
    const reply = await write(path, { ...body, seen: planned.submissions });
    markConfirmed(me, reply.submissions);
    return reply;
  };
}
