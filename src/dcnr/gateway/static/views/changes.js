// Shows every confirmed member who the organizers are, and who has decided what about people and the model.

import { Failure } from "../failures.js";
import { send } from "../live.js";
import { useLoaded } from "../loading.js";
import { Card, Empty } from "../parts.js";
import { rich, t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { dayAndTime } from "../words.js";

const SENTENCES = {
  add: "changes.add",
  confirm: "changes.confirm",
  unconfirm: "changes.unconfirm",
  renew: "changes.renew",
  remove: "changes.remove",
  erase: "changes.erase",
  appoint: "changes.appoint",
  dismiss: "changes.dismiss",
  promote: "changes.promote",
  rollback: "changes.rollback",
};

// An erased person has no name.
const named = (name) => html`<b><bdi>${name || t("changes.erased")}</bdi></b>`;

function Change({ action, name, by, unix_s }) {
  if (!Object.hasOwn(SENTENCES, action)) return null;
  const decider = by === null ? t("changes.producer") : named(by);
  return html`
    <li class="entry">
      <p>
        <span>${rich(SENTENCES[action], { name: named(name), by: decider })}</span>
        <time class="muted note">${dayAndTime(unix_s)}</time>
      </p>
    </li>`;
}

// Returns the newest `pages` of the logbook as one.
async function newest(pages) {
  let list = { changes: [], more: true };
  for (let count = 0; count < pages && list.more; count++) {
    const page = await send(`api/v1/people/changes?before=${list.changes.at(-1)?.number ?? 0}`);
    list = { ...page, changes: [...list.changes, ...page.changes] };
  }
  return list;
}

export function Changes() {
  const [pages, setPages] = useState(1);
  const [{ data: list, error }, reload] = useLoaded(() => newest(pages), [pages]);
  const names = list?.organizers.join(", ");
  const organizers = names ? rich("changes.organizers", { names: named(names) }) : t("changes.no_organizers");
  return html`
    <${Card}>
      <h1>${t("view.changes")}</h1>
      ${list && html`<p>${organizers}</p>`}
      <p class="muted">${t("changes.help")}</p>
      ${list?.changes.length === 0 && html`<${Empty}>${t("changes.none")}<//>`}
      <ul>${list?.changes.map((change) => html`<${Change} key=${change.number} ...${change} />`)}</ul>
      <${Failure} error=${error} />
      ${error && html`<button class="more" onClick=${reload}>${t("common.try_again")}</button>`}
      ${list?.more && html`<button class="more" onClick=${() => setPages(pages + 1)}>${t("common.show_more")}</button>`}
    <//>`;
}
