// The organizers' list of guests' machines, each of which they can propose to a member.

import { useWrite } from "../../actions.js";
import { Dialog } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, Search, useSome } from "../../parts.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { Machine } from "../lending.js";
import { decide, organize } from "./parts.js";

const AT_ONCE = 8;

function Members({ people, busy, onChosen }) {
  const [wanted, setWanted] = useState("");
  const members = people.filter(({ unconfirmed }) => !unconfirmed).map(({ name }) => name);
  const found = members.filter((name) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  const [shown, more] = useSome(found, AT_ONCE);
  return html`
    ${members.length > AT_ONCE && html`<${Search} label=${t("people.find")} value=${wanted} onInput=${setWanted} />`}
    <div class="row verdicts">
      ${shown.map(
        (name) =>
          html`<button class="quiet" dir="auto" disabled=${busy} onClick=${() => onChosen(name)}>${name}</button>`,
      )}
    </div>
    ${more}`;
}

function Proposal({ machine, reload, onClose }) {
  const [answer] = useLoaded(() => organize("people"));
  const [propose, { busy, error }] = useWrite(async (write, name) => {
    await decide(write, "guests/propose", { machine: machine.machine, name, seen: machine.seen }).finally(reload);
    onClose();
  });
  const cancel = html`<button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>`;
  return html`
    <${Dialog} title=${t("guests.whose", machine)} buttons=${cancel} onClose=${onClose}>
      <p class="muted">${t("guests.whose_help")}</p>
      <${Asked} answer=${answer}>
        ${({ people }) => html`<${Members} people=${people} busy=${busy} onChosen=${propose} />`}
      <//>
      <${Failure} error=${error} />
    <//>`;
}

export function Guests() {
  const [{ data, error }, reload] = useLoaded(() => organize("guests"));
  const [proposing, setProposing] = useState();
  const [shown, more] = useSome(data?.machines ?? [], AT_ONCE);
  if (!shown.length && !error) return null;
  const entry = (one) => html`
    <${Machine} key=${one.machine} machine=${one} note=${one.proposed_to && t("guests.proposed", one)}>
      <button class=${one.proposed_to && "quiet"} onClick=${() => setProposing(one)}>${t("guests.propose")}</button>
    <//>`;
  return html`
    <${Card} title=${t("guests.title")}>
      <p class="muted">${t("guests.help")}</p>
      <${Failure} error=${error} />
      <ul>${shown.map(entry)}</ul>
      ${more}
      ${proposing && html`<${Proposal} machine=${proposing} reload=${reload} onClose=${() => setProposing()} />`}
    <//>`;
}
