// What the chat page says while its model loads, is busy, or cannot answer.

import { ask } from "../live.js";
import { Banner } from "../parts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { count, sentence } from "../words.js";

const POLL_MS = 2000;
// A model may stay unaudited for days, and the polls of all tabs count against the person's limits.
const UNAUDITED_POLL_MS = 20000;
const CALIBRATING = "The model is new here. For a few minutes, it may answer even if the documents do not say.";

// Asks whether a model is ready: until it is, and all the time while `waiting` for an answer.
export function useServing(model, waiting) {
  const [serving, setServing] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    let timer;
    async function poll() {
      const state = await ask(`api/v1/serving?model=${encodeURIComponent(model)}`, { signal: stop.signal })
        .then((reply) => reply.json())
        .catch((error) => ({ reason: error.message }));
      if (stop.signal.aborted) return;
      setServing(state);
      if (waiting || !state.ready || state.gate === "calibrating") timer = setTimeout(poll, POLL_MS);
      else if (state.unaudited) timer = setTimeout(poll, UNAUDITED_POLL_MS);
    }
    timer = setTimeout(poll, waiting ? POLL_MS / 2 : 0);
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [model, waiting]);
  return serving;
}

export const Unaudited = ({ reason }) =>
  reason && html`<${Banner} tone="warning" title="Answers cannot be checked.">${sentence(reason)}<//>`;

export function Serving({ serving: { ready, reason, progress = 0, queue, gate, validates }, waiting }) {
  if (reason) return html`<${Banner} tone="warning" title="The model cannot answer now.">${sentence(reason)}<//>`;
  if (!ready)
    return html`
      <p class="muted">
        The model is loading${progress > 0 && `: ${Math.round(100 * progress)} %`}. You can type already.
        <progress value=${progress} aria-label="Loading" />
      </p>`;
  if (waiting && queue > 0)
    return html`<p class="muted">The machines are busy: ${count(queue, "request")} in the queue.</p>`;
  if (waiting && validates) return html`<p class="muted">The answer is checked before it is shown.</p>`;
  return gate === "calibrating" && html`<p class="muted">${CALIBRATING}</p>`;
}
