// The start screen of a new conversation: what one can ask, and after joining the offer to save the personal link.

import { key, useAsked } from "../live.js";
import { rich, t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { LinkOffer } from "./devices.js";
import { isWidened, readersText } from "./readers.js";

// Names the newest documents in a sentence, as a link to all of them.
const namingDocuments = (names) =>
  rich("welcome.documents", { names: html`<a href="#/documents" dir="auto">${names.join(", ")}</a>` });

// `onAsk` gets a suggested question that the person has chosen.
export function Welcome({ me, serving, onAsk }) {
  const { data, error } = useAsked("api/v1/suggestions");
  const { questions = [], topics = [] } = data ?? {};
  const suggestion = (question) => html`
    <li><button class="quiet" dir="auto" onClick=${() => onAsk(question)}>${question}</button></li>`;
  return html`
    <div class="welcome">
      <h1>${me.community ? t("welcome.community", { community: me.community }) : t("welcome.title")}</h1>
      ${(data || error) && html`<p>${topics.length ? namingDocuments(topics) : t("welcome.anything")}</p>`}
      ${
        questions.length > 0 &&
        html`<p>${t("welcome.examples")}</p><ul class="suggestions">${questions.map(suggestion)}</ul>`
      }
      <p class="muted note">
        ${!isWidened(me, serving) && readersText(me, serving)}${" "}
        ${key.isPersonal() && html`<a href="#/help">${t("welcome.help")}</a>`}${me.nobody && t("welcome.nobody")}
      </p>
      <${LinkOffer} />
    </div>`;
}
