// Repeats a request that has broken off while the page was hidden. A locked phone loses its connections, sometimes
// without an error.

import { following } from "./signals.js";

const SILENCE_MS = 12000; // A gateway sends something every 5 s.
const PAUSES_MS = [0, 1000, 2000, 4000]; // After unlocking, the network may take a moment.
const BROKEN = ["offline", "broken_stream"];

// Resolves when a hidden page is shown, a visible one has paused, or `signal` aborts.
const returned = (pauseMs, signal) =>
  new Promise((then) => {
    signal?.addEventListener("abort", then);
    if (document.hidden) document.addEventListener("visibilitychange", then, { once: true });
    else setTimeout(then, pauseMs);
  });

// Returns the result of `attempt`, which gets an abort signal, and a function to call whenever data has arrived.
export async function resumed(signal, attempt) {
  const listening = new AbortController();
  let pausesMs = document.hidden ? [...PAUSES_MS] : [];
  let connection, silence;
  function onData() {
    clearTimeout(silence);
    if (pausesMs.length && !document.hidden) silence = setTimeout(() => connection.abort(), SILENCE_MS);
  }
  function onVisibilityChange() {
    pausesMs = [...PAUSES_MS];
    onData();
  }
  document.addEventListener("visibilitychange", onVisibilityChange, { signal: listening.signal });
  try {
    while (true) {
      connection = following(signal);
      onData();
      try {
        return await attempt(connection.signal, onData);
      } catch (error) {
        if (signal?.aborted || !pausesMs.length || !BROKEN.includes(error.reason)) throw error;
      }
      await returned(pausesMs.shift(), signal);
    }
  } finally {
    clearTimeout(silence);
    listening.abort();
  }
}
