// The one way in which a page changes something on the server.

import { failure } from "./failures.js";
import { send } from "./live.js";
import { useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";

const DOUBLE_TAP_MS = 500;
let doubleTapEnd;

// Makes the page ignore the second half of a double tap, which would hit whatever the first has put in its place.
export function ignoreSecondTap() {
  const { style } = document.body;
  style.pointerEvents = "none";
  clearTimeout(doubleTapEnd);
  doubleTapEnd = setTimeout(() => style.removeProperty("pointer-events"), DOUBLE_TAP_MS);
}

// Posts a write, and returns the reply if its `outcome` is "done" or "already". If it is "overtaken", the error has the
// `reply`, and `Failure` says what has happened instead.
async function post(path, body, options) {
  const reply = await send(path, body, options);
  if (options.signal.aborted) throw options.signal.reason ?? new Error("canceled");
  if (reply.outcome !== "overtaken") return reply;
  throw Object.assign(failure(`overtaken_${reply.by}`, "", reply), { reply });
}

// Returns a function that runs `work(write, ...itsArguments)` unless that is running already, and the action's state:
// `busy`, `error` and `cancel`. `write(path, body, options)` is like `send`. After `cancel()`, or when its view is
// gone, it is aborted and throws, so neither a retry nor the rest of `work` happens.
export function useWrite(work) {
  const [state, setState] = useState({ busy: false });
  const running = useRef(null);
  useLayoutEffect(() => () => running.current?.abort(), []);
  function finish(error) {
    running.current = null;
    setState({ busy: false, error });
  }
  function cancel() {
    running.current?.abort();
    finish();
  }
  async function run(...given) {
    if (running.current) return;
    running.current = new AbortController();
    const { signal } = running.current;
    const write = (path, body, options) => post(path, body, { ...options, signal });
    ignoreSecondTap();
    setState({ busy: true });
    try {
      await work(write, ...given);
      if (!signal.aborted) finish();
    } catch (error) {
      if (!signal.aborted) finish(error);
    }
  }
  return [run, { ...state, cancel }];
}
