// Signing out, which first offers the export of the conversations, because it deletes them.

import { conversationsOf, othersConversations } from "../conversations.js";
import { Confirm } from "../dialogs.js";
import { Failure } from "../failures.js";
import { signOut } from "../key-cookie.js";
import { useAction } from "../live.js";
import { Card } from "../parts.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { download } from "./chats.js";

function Question({ me, onClose }) {
  const [chats, others] = [conversationsOf(me), othersConversations(me)];
  const [save, { error }] = useAction(async () => download(chats));
  return html`
    <${Confirm} title=${t("sign_out.title")} action=${t("sign_out.submit")} onConfirm=${signOut} onClose=${onClose}>
      <p>${t("sign_out.help")} ${t("sign_out.return")}</p>
      ${
        chats.length > 0 &&
        html`<button class="quiet start" onClick=${save}>${t("sign_out.export", { count: chats.length })}</button>`
      }
      <${Failure} error=${error} />
      ${others > 0 && html`<p class="audience">${t("sign_out.others", { count: others })}</p>`}
    <//>`;
}

export function SignOut({ me }) {
  const [asking, setAsking] = useState(false);
  return html`
    <button class="quiet start" onClick=${() => setAsking(true)}>${t("sign_out.submit")}</button>
    ${asking && html`<${Question} me=${me} onClose=${() => setAsking(false)} />`}`;
}

export const SignOutView = ({ me }) => html`
  <${Card}>
    <h1>${t("sign_out.submit")}</h1>
    <p>${t("sign_out.help")} ${t("sign_out.return")}</p>
    <a class="start" href="#/devices">${t("devices.offer_accept")}</a>
    <${SignOut} me=${me} />
  <//>`;
