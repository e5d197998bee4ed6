// What the sections of the organizers' page share: their requests.

import { ask } from "../../live.js";

// Returns the JSON reply of a route below `api/v1/organize/`. With a `body`, it is a POST. It is not repeated, so that
// a standby says at once why it cannot decide.
export const organize = async (path, body) => (await ask(`api/v1/organize/${path}`, { body })).json();

// Like `organize`, for a change through the `write` of `useWrite`.
export const decide = (write, path, body) => write(`api/v1/organize/${path}`, body, { once: true });
