// The settings of a conversation on the chat page. `change` gets the fields of `chat` that the person has changed.
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";

export const Settings = ({ chat, models, release, change, children }) => html`
  <div class="settings">
    ${release && html`<p class="muted note">${t("settings.release", { name: release.split("/").at(-1) })}</p>`}
    ${
      models.length > 0 &&
      html`
        <label class="field">
          ${t("view.model")}
          <select value=${chat.model} onChange=${(event) => change({ model: event.target.value })}>
            ${[{ model: "current", title: t("releases.current") }, ...models].map(
              (one) => html`<option value=${one.model}>${one.title}</option>`,
            )}
          </select>
        </label>`
    }
    <label class="field">
      ${t("settings.system")}
      <textarea rows="2" value=${chat.system} onInput=${(event) => change({ system: event.target.value })} />
    </label>
    <label class="field">
      ${t("settings.temperature", { value: chat.temperature ?? t("settings.default") })}
      <input
        type="range"
        min="0"
        max="2"
        step="0.1"
        value=${chat.temperature ?? 1}
        onInput=${(event) => change({ temperature: Number(event.target.value) })}
      />
    </label>
    ${
      chat.temperature !== null &&
      html`<button class="quiet" onClick=${() => change({ temperature: null })}>${t("settings.reset")}</button>`
    }
    ${children}
  </div>`;

// The switches above the message field. `documents` and `thinking` say which ones are offered.
export function Switches({ chat, change, documents, thinking, children }) {
  const check = (name, checked, label) => html`
    <label class="check">
      <input type="checkbox" checked=${checked} onChange=${() => change({ [name]: !checked })} />${label}
    </label>`;
  return html`
    <div class="switches muted note">
      ${documents && check("documents", chat.documents !== false, t("settings.documents"))}
      ${thinking && check("think", Boolean(chat.think), t("settings.think"))}
      ${children}
    </div>`;
}
