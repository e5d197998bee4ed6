// What needs no key: the network's totals, and the form for a key.

import { isInstalled } from "../app.js";
import { Failure, failure } from "../failures.js";
import { key } from "../live.js";
import { Card, Facts } from "../parts.js";
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { bytes, flop, number, speed } from "../words.js";

export const Totals = ({ totals }) => html`
  <${Card} name="training">
    <h1>${t("totals.machines", { count: totals.machines })}, ${t("totals.sessions", { count: totals.sessions })}</h1>
    <${Facts} large rows=${[
      [t("totals.speed"), speed(totals.tokens_per_s)],
      [t("totals.threads"), number(totals.threads)],
      [t("totals.memory"), bytes(totals.memory_bytes)],
      [t("totals.computed"), flop(totals.flops)],
    ]} />
  <//>`;

export function SignIn({ refused, onKey }) {
  function submit(event) {
    event.preventDefault();
    const entered = event.target.elements.key.value.trim();
    // An installed app has no address bar, so it takes links here.
    const [, fragment] = /^https?:[^#]*(#.+)/.exec(entered) ?? [];
    if (fragment) return location.replace(fragment);
    key.set(entered);
    onKey();
  }
  return html`
    <${Card} title=${t("sign_in.title")}>
      <p class="muted">
        ${isInstalled ? t("sign_in.paste_link") : t("sign_in.help")}
      </p>
      <form class="row" onSubmit=${submit}>
        <input
          name="key"
          type="password"
          required
          pattern="\\s*[!-~]+\\s*"
          aria-label=${t("sign_in.key")}
          placeholder=${t("sign_in.key")}
          autocomplete="current-password"
        />
        <button>${t("sign_in.submit")}</button>
      </form>
      <${Failure} error=${refused && failure("unknown_key")} />
    <//>`;
}
