// Repeats a request whose connection has broken or fallen silent. A locked phone loses its connections, sometimes
// without an error, and so does one that changes its network.

import { reasonOf } from "./failures.js";
import { following } from "./signals.js";

export const SILENCE_MS = 12000; // A gateway sends something every 5 s.
const PAUSES_MS = [0, 1000, 2000, 4000]; // After unlocking, the network may take a moment.
export const BROKEN = ["offline", "broken_stream"];

// Resolves when a hidden page is shown, a visible one has paused, or `signal` aborts.
const returned = (pauseMs, signal) =>
  new Promise((then) => {
    signal?.addEventListener("abort", then);
    if (document.hidden) document.addEventListener("visibilitychange", then, { once: true });
    else setTimeout(then, pauseMs);
  });

// Returns the result of `attempt`, which gets an abort signal, and a function to call whenever data has arrived.
// A broken attempt is repeated a few times, and one whose error `isAwaited` until `signal` aborts. `onBreak` gets the
// error before each repetition.
export async function resumed(attempt, { signal, isAwaited, onBreak }) {
  const listening = new AbortController();
  let [failures, breaks, silenceMs] = [0, 0, SILENCE_MS];
  let connection, silence;
  function onSilence() {
    silenceMs *= 2; // A slow search sends nothing either, and must be able to finish.
    connection.abort();
  }
  function onData() {
    clearTimeout(silence);
    if (!document.hidden) silence = setTimeout(onSilence, silenceMs);
  }
  function onVisibilityChange() {
    [failures, breaks, silenceMs] = [0, 0, SILENCE_MS];
    onData();
  }
  function isRepeated(error) {
    if (signal?.aborted) return false;
    return isAwaited?.(error) || (BROKEN.includes(reasonOf(error)) && breaks++ < PAUSES_MS.length);
  }
  document.addEventListener("visibilitychange", onVisibilityChange, { signal: listening.signal });
  try {
    while (true) {
      connection = following(signal);
      onData();
      try {
        return await attempt(connection.signal, onData);
      } catch (error) {
        if (!isRepeated(error)) throw error;
        // A request that has failed at once says nothing about how long a search takes.
        if (!connection.signal.aborted) silenceMs = SILENCE_MS;
        clearTimeout(silence);
        onBreak?.(error);
      }
      await returned(PAUSES_MS[failures++] ?? PAUSES_MS.at(-1), signal);
    }
  } finally {
    clearTimeout(silence);
    listening.abort();
  }
}
