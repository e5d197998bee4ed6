// The members' page of help. Its pictures are miniatures of the real controls, so they follow language and colors.

import { Icon } from "../icons.js";
import { Card } from "../parts.js";
import { rich, t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { organizerNames } from "./sign-in.js";

const Control = ({ chosen, children }) => html`<span class="control ${chosen ? "chosen" : ""}">${children}</span>`;

const Topic = ({ title, text, children }) => html`
  <${Card} title=${title}>
    ${children && html`<div class="picture" aria-hidden="true">${children}</div>`}
    <p>${text}</p>
  <//>`;

const NamedIcon = ({ name, label }) =>
  html`<span class="named"><${Control}><${Icon} name=${name} /><//>${label}</span>`;

export const Help = () => html`
  <div class="column reading">
    <h1>${t("view.help")}</h1>
    <${Topic} title=${t("help.ask")} text=${rich("help.ask_text")}>
      <span class="asked">${t("help.question")}</span>
      <span class="answered"><q>${t("help.answer")}</q><${Control} chosen>${t("answer.explain")}<//></span>
    <//>
    <${Topic} title=${t("help.around")} text=${rich("help.around_text")}>
      <${NamedIcon} name="chats" label=${t("chat.list")} />
      <${NamedIcon} name="plus" label=${t("chat.new")} />
      <${NamedIcon} name="menu" label=${t("help.menu")} />
    <//>
    <${Topic} title=${t("help.correct")} text=${rich("help.correct_text")}>
      <${Control}>${t("answer.good")}<//>
      <${Control}>${t("answer.bad")}<//>
      <${Control} chosen>${t("answer.improve")}<//>
    <//>
    <${Topic} title=${t("help.decide")} text=${rich("help.decide_text")}>
      <${Control}>${t("view.review")}<span class="badge">2</span><//>
      <${Control}>${t("view.vote")}<span class="badge">${t("badge.open")}</span><//>
    <//>
    <${Topic} title=${t("help.link")} text=${rich("help.link_text", { organizers: organizerNames() })}>
      <${Control}><${Icon} name="menu" /><//>›<${Control}>${t("view.devices")}<//>›
      <${Control} chosen>${t("devices.show")}<//>
    <//>
    <${Topic} title=${t("help.phone")} text=${html`${t("help.phone_text")} ${t("chats.safari")}`} />
    <${Topic} title=${t("help.privacy")} text=${html`${t("readers.help")} ${t("help.privacy_text")}`} />
  </div>`;
