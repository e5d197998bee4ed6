// Shows every confirmed member who the organizers are, and who has confirmed, renewed and removed whom.

import { Failure } from "../failures.js";
import { send, useAction } from "../live.js";
import { Card, Empty } from "../parts.js";
import { rich, t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { dayAndTime } from "../words.js";

const SENTENCES = {
  add: "changes.add",
  confirm: "changes.confirm",
  renew: "changes.renew",
  remove: "changes.remove",
  erase: "changes.erase",
  appoint: "changes.appoint",
  dismiss: "changes.dismiss",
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

export function Changes() {
  const [list, setList] = useState(null);
  const [load, { error }] = useAction(async () => {
    const shown = list?.changes ?? [];
    const page = await send(`api/v1/people/changes?before=${shown.at(-1)?.number ?? 0}`);
    setList({ ...page, changes: [...shown, ...page.changes] });
  });
  useEffect(() => void load(), []);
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
      ${
        (error || list?.more) &&
        html`<button class="more" onClick=${load}>${error ? t("common.try_again") : t("common.show_more")}</button>`
      }
    <//>`;
}
