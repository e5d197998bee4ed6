// Shows whether the answer of an untrusted machine has passed its audit, and asks the gateway until that is known.

import { OWN } from "./failover.js";
import { Details } from "./failures.js";
import { ask } from "./live.js";
import { rich } from "./texts.js";
import { html, useEffect, useRef } from "./vendor/htm-preact.js";

const POLL_MS = 2000;
const TEXTS = new Map([
  ["pending", "check.pending"],
  ["unchecked", "check.unchecked"],
  ["checked", "check.checked"],
  ["wrong", "check.wrong"],
]);

const fetchCheck = ({ id, gateway = OWN }) =>
  ask(`v1/checks/${encodeURIComponent(id)}`, { gateway })
    .then((reply) => reply.json())
    .catch(({ status }) => ({ id, result: status === 404 ? "unchecked" : "pending" }));

// Polls the pending checks of `answers` in turns, because each poll counts against the person's limits. `onVerdict`
// gets a function that returns an answer with its new `check`, or else the same object. Each change of `progress`
// postpones the next poll.
export function useChecks(answers, onVerdict, progress) {
  const pending = answers.map((answer) => answer.check).filter((check) => check?.result === "pending");
  const newest = useRef();
  const turn = useRef(0);
  newest.current = onVerdict;
  useEffect(() => {
    let ended = !pending.length;
    async function poll() {
      if (ended) return;
      if (!document.hidden) {
        const check = await fetchCheck(pending[turn.current++ % pending.length]);
        if (check.result !== "pending" && !ended)
          newest.current((answer) => (answer.check?.id === check.id ? { ...answer, check } : answer));
      }
      setTimeout(poll, POLL_MS);
    }
    setTimeout(poll, POLL_MS);
    return () => {
      ended = true;
    };
  }, [pending.map((check) => check.id).join(), progress]);
}

// The note below an answer with the field `uncertified`. `children` are offered if it is wrong.
export function Untrusted({ check, children }) {
  const result = TEXTS.has(check?.result) ? check.result : "unchecked";
  return html`
    <div class="note untrusted ${result}">
      ${rich(TEXTS.get(result))}
      <${Details} message=${result === "unchecked" && check?.reason} />
      ${result === "wrong" && children}
    </div>`;
}
