// Modal dialogs, and the confirmation before an action that cannot be undone.

import { ignoreSecondTap, useWrite } from "./actions.js";
import { Failure } from "./failures.js";
import { t } from "./texts.js";
import { html, useLayoutEffect, useRef } from "./vendor/htm-preact.js";

// A modal dialog with a title. Its `children` scroll, and its `buttons` stay in sight.
export function Dialog({ title, buttons, onClose, children }) {
  const dialog = useRef();
  useLayoutEffect(() => {
    ignoreSecondTap();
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

// The list of the things that an action deletes or ends.
export const Goes = ({ texts }) =>
  texts.length > 0 &&
  html`<ul class="points goes" tabindex="0">${texts.map((text) => html`<li dir="auto">${text}</li>`)}</ul>`;

// Asks whether to do what the button `action` names. `goes` has a text for each thing that this deletes or ends.
// The dialog closes when `onConfirm(write)` has succeeded. If that is overtaken, it says by what, and only closes.
export function Confirm({ title, action, goes = [], disabled = false, onConfirm, onClose, children }) {
  const [confirm, { busy, error }] = useWrite(async (write) => {
    await onConfirm(write);
    onClose();
  });
  const buttons = error?.reply
    ? html`<button onClick=${onClose}>${t("common.close")}</button>`
    : html`
      <button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>
      <button disabled=${busy || disabled} onClick=${() => confirm()}>${action}</button>`;
  return html`
    <${Dialog} title=${title} buttons=${buttons} onClose=${onClose}>
      ${children}
      <${Goes} texts=${goes} />
      <${Failure} error=${error} />
    <//>`;
}
