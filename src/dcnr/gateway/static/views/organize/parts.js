// What the sections of the organizers' page share: their requests.

import { ask, usePolling } from "../../live.js";
import { useRef, useState } from "../../vendor/htm-preact.js";

// Returns the JSON reply of a route below `api/v1/organize/`. With a `body`, it is a POST. It is not repeated, so that
// a standby says at once why it cannot decide.
export const organize = async (path, body) => (await ask(`api/v1/organize/${path}`, { body })).json();

// Like `organize`, for a change through the `write` of `useWrite`.
export const decide = (write, path, body) => write(`api/v1/organize/${path}`, body, { once: true });

// Polls what `load` returns, and at once when `inputs` change. Returns `{ data }` or `{ error }` for `Asked`, and a
// function that loads it at once.
export function useLoaded(load, inputs = []) {
  const [answer, setAnswer] = useState({});
  const newest = useRef(0);
  async function reload() {
    const request = ++newest.current;
    const outcome = await load().then(
      (data) => ({ data }),
      (error) => ({ error }),
    );
    // An error would replace the view together with its dialog, which may show a link for the only time.
    const keepsView = outcome.error && document.querySelector("dialog[open]");
    if (request === newest.current && !keepsView) setAnswer(outcome);
  }
  usePolling(reload, inputs);
  return [answer, reload];
}
