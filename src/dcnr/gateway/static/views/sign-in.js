// The form for a personal link or a key, which tells a locked-out member whom to ask.

import { isInstalled } from "../app.js";
import { Dialog } from "../dialogs.js";
import { Failure } from "../failures.js";
import { lastProfile } from "../live.js";
import { Card } from "../parts.js";
import { language, t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";

const NAMES_MOST = 3;
const UNKNOWN_KEY = 401;

// Whom a member can ask, as far as this browser remembers. No organizer can renew the link of another one.
export function organizerNames() {
  const { organizer, organizers = [] } = lastProfile.get() ?? {};
  if (organizer) return t("sign_in.operator");
  if (!organizers.length) return t("sign_in.organizer");
  return new Intl.ListFormat(language, { type: "disjunction" }).format(organizers.slice(0, NAMES_MOST));
}

// Says that a link or key has not replaced the present one, and why.
export function NotSignedIn({ error, onRetry, onClose }) {
  const isRefused = error.status === UNKNOWN_KEY;
  const buttons = html`
    ${!isRefused && html`<button class="quiet" onClick=${onRetry}>${t("common.try_again")}</button>`}
    <button onClick=${onClose}>${t("common.close")}</button>`;
  return html`
    <${Dialog} title=${t("sign_in.not_used")} buttons=${buttons} onClose=${onClose}>
      ${isRefused ? html`<p>${t("sign_in.refused")}</p>` : html`<${Failure} error=${error} />`}
      <p>${t("sign_in.unchanged")}</p>
    <//>`;
}

// `refused`: whether the gateway has refused the last key.
export function SignIn({ refused, onOffer }) {
  function submit(event) {
    event.preventDefault();
    const entered = event.target.elements.key.value.trim();
    // An installed app has no address bar, so it takes links here. Messengers show them without their scheme.
    const [, fragment] = /^[^#]*(#(?:key=|join=|\/).*)/.exec(entered) ?? [];
    if (fragment) return location.replace(fragment);
    onOffer({ key: entered });
  }
  return html`
    <${Card} title=${t("sign_in.title")} name="join">
      ${refused && html`<p class="error" role="alert">${t("sign_in.refused")}</p>`}
      <p>${t("sign_in.ask", { organizers: organizerNames() })}</p>
      <form onSubmit=${submit}>
        <label class="field">
          ${t("sign_in.key")}
          <input name="key" type="password" required pattern="\\s*[!-~]+\\s*" autocomplete="current-password" />
        </label>
        <button>${t("sign_in.submit")}</button>
      </form>
      ${isInstalled && html`<p class="muted note">${t("sign_in.paste_link")}</p>`}
    <//>`;
}
