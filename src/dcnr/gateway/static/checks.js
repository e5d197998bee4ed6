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

// Polls the pending checks of `answers`. `onVerdicts` gets a function that returns an answer with its new `check`, or
// else the same object.
export function useChecks(answers, onVerdicts) {
  const ids = answers.filter((one) => one.check?.result === "pending").map((one) => one.check.id);
  const newest = useRef();
  newest.current = onVerdicts;
  useEffect(() => {
    let ended = !ids.length;
    async function poll() {
      if (ended) return;
      const verdicts = (await Promise.all(ids.map(fetchCheck))).filter((one) => one.result !== "pending");
      function updated(answer) {
        const check = verdicts.find((one) => one.id === answer.check?.id);
        return check ? { ...answer, check } : answer;
      }
      if (verdicts.length && !ended) newest.current(updated);
      setTimeout(poll, POLL_MS);
    }
    poll();
    return () => {
      ended = true;
    };
  }, [ids.join()]);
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
