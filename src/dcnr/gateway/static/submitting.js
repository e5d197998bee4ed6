// Submits texts so that nothing stays stored if the person cancels, even if the request has arrived or is under way.
// The page first asks for the ids that the texts would get. Those whose submission is never confirmed are withdrawn,
// also after a reload or an outage, and the server refuses a late request that names them.

import { storage } from "./drafts.js";
import { send, usePolling } from "./live.js";
import { useEffect, useLayoutEffect, useRef } from "./vendor/htm-preact.js";

// Each storage item with this prefix has ids that are to be withdrawn.
const prefixOf = (me) => `dcnr-canceled/${me.person}/`;
const canceledIds = (me) => storage.names(prefixOf(me)).flatMap(storage.get);

async function withdrawCanceled(me) {
  for (const item of storage.names(prefixOf(me))) {
    await send("api/v1/submissions/cancel", { submissions: storage.get(item) ?? [] }, { once: true });
    storage.set(item);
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
  const unconfirmed = useRef(new Set()).current;
  useLayoutEffect(() => {
    function cancel() {
      const ids = [...unconfirmed];
      if (!ids.length) return;
      unconfirmed.clear();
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
    for (const id of planned.unknown) unconfirmed.add(id);
    const reply = await write(path, { ...body, seen: planned.submissions });
    for (const id of reply.submissions) unconfirmed.delete(id);
    return reply;
  };
}
