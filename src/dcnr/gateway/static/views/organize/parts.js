// What the sections of the organizers' page share: their requests, and the dialog that asks before an action.

import { Failure } from "../../failures.js";
import { ask, useAction, usePolling } from "../../live.js";
import { t } from "../../texts.js";
import { html, useLayoutEffect, useRef, useState } from "../../vendor/htm-preact.js";

// Returns the JSON reply of a route below `api/v1/organize/`. With a `body`, it is a POST. It is not repeated, so that
// a standby says at once why it cannot decide.
export const organize = async (path, body) => (await ask(`api/v1/organize/${path}`, { body })).json();

// Polls what `load` returns. Returns `{ data }` or `{ error }` for `Asked`, and a function that loads it at once.
export function useLoaded(load) {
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
  usePolling(reload, []);
  return [answer, reload];
}

// A modal dialog with a title. Its `children` scroll, and its `buttons` stay in sight.
export function Dialog({ title, buttons, onClose, children }) {
  const dialog = useRef();
  useLayoutEffect(() => {
    dialog.current.showModal();
    dialog.current.querySelector("h2").focus();
  }, []);
  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${onClose}>
      <h2 tabindex="-1">${title}</h2>
      ${children}
      <div class="row end">${buttons}</div>
    </dialog>`;
}

// Asks whether to do what the button `action` names. It closes when `onConfirm` has succeeded.
export function Confirm({ title, action, disabled = false, onConfirm, onClose, children }) {
  const [confirm, { busy, error }] = useAction(async () => {
    await onConfirm();
    onClose();
  });
  const buttons = html`
    <button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>
    <button disabled=${busy || disabled} onClick=${confirm}>${action}</button>`;
  return html`
    <${Dialog} title=${title} buttons=${buttons} onClose=${onClose}>${children}<${Failure} error=${error} /><//>`;
}
