// Shows whether the answer of an untrusted machine has passed its audit, and asks the gateway until that is known.

import { ask } from "./live.js";
import { html, useEffect, useRef } from "./vendor/htm-preact.js";
import { sentence } from "./words.js";

const POLL_MS = 2000;
const ORIGIN = "An untrusted machine has computed this answer";
const TEXTS = new Map([
  ["pending", ["Not checked yet.", `${ORIGIN}.`]],
  ["unchecked", ["Not checked.", `${ORIGIN}.`]],
  ["checked", ["Checked.", `${ORIGIN}, and a trusted one has got the same result.`]],
  ["wrong", ["Wrong.", `${ORIGIN}, and a trusted one has got another result. Do not rely on it.`]],
]);

const fetchCheck = (id) =>
  ask(`v1/checks/${encodeURIComponent(id)}`)
    .then((reply) => reply.json())
    .catch(({ status }) => ({ id, result: status === 404 ? "unchecked" : "pending" }));

// Polls the pending checks of `answers` in turns, because each poll counts against the person's limits. `onVerdict`
// gets a function that returns an answer with its new `check`, or else the same object. Each change of `progress`
// postpones the next poll.
export function useChecks(answers, onVerdict, progress) {
  const ids = answers.filter((one) => one.check?.result === "pending").map((one) => one.check.id);
  const newest = useRef();
  const turn = useRef(0);
  newest.current = onVerdict;
  useEffect(() => {
    let ended = !ids.length;
    async function poll() {
      if (ended) return;
      if (!document.hidden) {
        const check = await fetchCheck(ids[turn.current++ % ids.length]);
        if (check.result !== "pending" && !ended)
          newest.current((answer) => (answer.check?.id === check.id ? { ...answer, check } : answer));
      }
      setTimeout(poll, POLL_MS);
    }
    setTimeout(poll, POLL_MS);
    return () => {
      ended = true;
    };
  }, [ids.join(), progress]);
}

// The note below an answer with the field `uncertified`. `children` are offered if it is wrong.
export function Untrusted({ check, children }) {
  const result = TEXTS.has(check?.result) ? check.result : "unchecked";
  const [title, text] = TEXTS.get(result);
  return html`
    <p class="note untrusted ${result}">
      <b>${title}</b> ${text} ${result === "unchecked" && check?.reason && sentence(check.reason)}
      ${result === "wrong" && children}
    </p>`;
}
