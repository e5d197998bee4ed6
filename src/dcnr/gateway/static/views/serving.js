// What the chat page says while its model loads, is busy, or cannot answer, and why an answer waits.

import { hasText } from "../answering.js";
import { Details, Failure, failure } from "../failures.js";
import { ask } from "../live.js";
import { BROKEN, SILENCE_MS } from "../resuming.js";
import { following } from "../signals.js";
import { t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";

const POLL_MS = 2000;
const LATE_MS = 2500; // With the pause between two polls, a silent connection is noticed within 5 s.
const STALL_MS = 3000;

// Asks whether a model is ready: until it is, and all the time while `waiting` for an answer. That depends on
// whether the person has `opened` her questions. The state is `late` while the gateway does not reply.
export function useServing(model, waiting, opened) {
  const [serving, setServing] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    let timer;
    async function fetchState() {
      const request = following(stop.signal);
      const markLate = () => request.signal.aborted || setServing((old) => ({ ...old, late: true }));
      const timers = [setTimeout(markLate, LATE_MS), setTimeout(() => request.abort(), SILENCE_MS)];
      return ask(`api/v1/serving?model=${encodeURIComponent(model)}`, { signal: request.signal })
        .then((reply) => reply.json())
        .catch((error) => ({ error }))
        .finally(() => timers.forEach(clearTimeout));
    }
    async function poll() {
      // Hidden tabs would use up the person's rate limit.
      const state = document.hidden ? null : await fetchState();
      if (stop.signal.aborted) return;
      // A refused poll says nothing about the question, which keeps its place.
      if (state && !(waiting && state.error?.status === 429)) setServing(state);
      if (waiting || !state?.ready) timer = setTimeout(poll, POLL_MS);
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

// `canQuote`: questions are answered without a model too.
export function Serving({ serving, waiting, canQuote }) {
  const { ready, error, reason, reason_code, turns, progress = 0, place } = serving;
  if (canQuote && (turns || reason || error?.reason === "no_model"))
    return html`<p class="muted note">${t("serving.quotes_only")}</p><${Details} message=${reason ?? error.message} />`;
  const advice = waiting ? t("serving.keep_open") : t("serving.type_already");
  if (turns) return html`<p class="muted">${t("serving.turns")} ${advice}</p>`;
  if (error?.reason === "offline") return null; // The page's banner says that.
  if (error || reason)
    return html`
      <${Failure} tone="warning" error=${error ?? failure(reason_code, reason)} />
      ${waiting && html`<p class="muted">${advice}</p>`}`;
  const queued = waiting && place > 0 && html`<p><b>${placeText(place)}</b></p>`;
  if (ready === false)
    return html`
      ${queued}
      <p class="muted">
        ${progress > 0 ? t("serving.loaded", { percent: Math.round(100 * progress) }) : t("serving.loading")}${" "}
        ${advice}
        <progress value=${progress} aria-label=${t("serving.progress")} />
      </p>`;
  return queued;
}

// Says why the `run` of `useAnswer` has no new text. What the gateway says now counts more than the run's last error.
export function AnswerStatus({ serving, run: { answer, movedMs, waitsAfter } }) {
  if (answer.quotes && !waitsAfter) return serving.place > 0 && html`<p>${placeText(serving.place)}</p>`;
  const isStalled = Date.now() - movedMs > STALL_MS;
  if (hasText(answer) && !isStalled && !waitsAfter) return null;
  const because = (text) => html`<p class="muted">${text} ${t("serving.keep_open")}</p>`;
  if (serving.late || serving.error?.reason === "offline") return because(t("serving.no_connection"));
  const hasCause = serving.error || serving.ready === false || serving.place > 0;
  if (hasCause) return html`<${Serving} serving=${serving} waiting />`;
  if (BROKEN.includes(waitsAfter?.reason)) return because(t("serving.asking_again"));
  if (waitsAfter) return html`<${Serving} serving=${{ error: waitsAfter }} waiting />`;
  return hasText(answer) ? because(t("serving.stalled")) : html`<${Serving} serving=${serving} waiting />`;
}
