// Loads what a view shows, so that a late reply changes nothing newer. An *answer* has `data`, an `error`, or both, and
// is `{}` until the first reply.

import { usePolling } from "./live.js";
import { useEffect, useRef, useState } from "./vendor/htm-preact.js";

// Like `useState({})`, but its setter takes a promise, whose result only counts if no later one was given.
export function useNewest() {
  const [state, setState] = useState({});
  const newest = useRef();
  async function follow(promise) {
    newest.current = promise;
    const next = await promise;
    if (promise === newest.current) setState(next);
  }
  return [state, follow];
}

// `afterFailure(error, answer)` returns what becomes of the answer if `load` fails.
function useAnswerOf(load, afterFailure) {
  const [answer, follow] = useNewest();
  const onError = (error) => (old) => afterFailure(error, old);
  return [answer, () => follow(load().then((data) => ({ data }), onError))];
}

const errorBesideData = (error, { data }) => ({ data, error });

// Returns the answer of `load`, which is called now and when `inputs` change, and a function that calls it again.
// After a failure, the earlier data stays.
export function useFetched(load, inputs = []) {
  const [answer, reload] = useAnswerOf(load, errorBesideData);
  useEffect(() => void reload(), inputs);
  return [answer, reload];
}

// Like `useFetched`, but it polls.
export function usePolled(load) {
  const [answer, reload] = useAnswerOf(load, errorBesideData);
  usePolling(reload, []);
  return [answer, reload];
}

// An error would replace the view together with its dialog, which may show a link for the only time.
const errorUnlessInDialog = (error, answer) => (document.querySelector("dialog[open]") ? answer : { error });

// Like `useFetched`, but it polls, and a failure replaces the data.
export function useLoaded(load, inputs = []) {
  const [answer, reload] = useAnswerOf(load, errorUnlessInDialog);
  usePolling(reload, inputs);
  return [answer, reload];
}
