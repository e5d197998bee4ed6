// What the chat page says while its model loads, is busy, or cannot answer.

import { Failure, failure } from "../failures.js";
import { ask } from "../live.js";
import { t } from "../texts.js";

import { html, useEffect, useState } from "../vendor/htm-preact.js";

const POLL_MS = 2000;

// Asks whether a model is ready: until it is, and all the time while `waiting` for an answer. That depends on
// whether the person has `opened` her questions.
export function useServing(model, waiting, opened) {
  const [serving, setServing] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    let timer;
    async function poll() {
      const state = await ask(`api/v1/serving?model=${encodeURIComponent(model)}`, { signal: stop.signal })
        .then((reply) => reply.json())
        .catch((error) => ({ error }));
      if (stop.signal.aborted) return;
      // A refused poll says nothing about the question, which keeps its place.
      if (!(waiting && state.error?.status === 429)) setServing(state);
      if (waiting || !state.ready || state.gate === "calibrating") timer = setTimeout(poll, POLL_MS);
    }
    timer = setTimeout(poll, waiting ? POLL_MS / 2 : 0);
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [model, waiting, opened]);
  return serving;
}

const placeText = (place) => (place > 1 ? t("serving.place", { place }) : t("serving.next"));

// The place of this page's request, for a view that shows it only while that is open.
export function QueuePlace() {
  const { place } = useServing("current", true);
  return place > 0 && html`${" "}<b>${placeText(place)}</b>`;
}

export function Serving({ serving: { ready, error, reason, reason_code, turns, progress = 0, place, gate }, waiting }) {
  const advice = waiting ? t("serving.keep_open") : t("serving.type_already");
  if (turns) return html`<p class="muted">${t("serving.turns")} ${advice}</p>`;
  if (error?.reason === "offline") return null; // The page's banner says that.
  if (error || reason) return html`<${Failure} tone="warning" error=${error ?? failure(reason_code, reason)} />`;
  const queued = waiting && place > 0 && html`<p><b>${placeText(place)}</b></p>`;
  if (ready === false)
    return html`
      ${queued}
      <p class="muted">
        ${progress > 0 ? t("serving.loaded", { percent: Math.round(100 * progress) }) : t("serving.loading")}${" "}
        ${advice}
        <progress value=${progress} aria-label=${t("serving.progress")} />
      </p>`;
  if (queued) return queued;
  return gate === "calibrating" && html`<p class="muted">${t("serving.calibrating")}</p>`;
}
