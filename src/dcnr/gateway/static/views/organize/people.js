// The organizers' section for people: confirming newcomers, renewing a lost link, removing somebody, and join links.

import { Confirm } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { useAction } from "../../live.js";
import { Asked, Card, Empty, Search, useSome } from "../../parts.js";
import { linkAddress, newNonce } from "../../secret-link.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { dayAndTime } from "../../words.js";
import { JoinLinks, NewLink } from "./links.js";
import { organize, useLoaded } from "./parts.js";

const PEOPLE_AT_ONCE = 20;

const isNewcomer = ({ unconfirmed }) => unconfirmed;
const isConfirmed = ({ unconfirmed }) => !unconfirmed;
const change = (action, { person, name }, more) => organize(`people/${action}`, { person, name, ...more });

const Person = ({ person, note, children }) => html`
  <li class="entry" aria-label=${person.name}>
    <p><b><bdi>${person.name}</bdi></b><span class="muted note">${note}</span></p>
    <div class="row">${children}</div>
  </li>`;

// Confirms those of `people` who stay ticked. Whoever joins while it is open is not among them.
function Several({ people, onConfirmed, onClose }) {
  const [chosen, setChosen] = useState(people);
  const toggle = (person) => setChosen(people.filter((one) => chosen.includes(one) !== (one === person)));
  async function confirm() {
    await organize("people/confirm", { people: chosen.map(({ person, name }) => ({ person, name })) });
    await onConfirmed();
  }
  const choice = (person) => html`
    <label class="check">
      <input type="checkbox" checked=${chosen.includes(person)} onChange=${() => toggle(person)} />
      <bdi>${person.name}</bdi>
    </label>`;
  return html`
    <${Confirm}
      title=${t("people.confirm_several")}
      action=${t("people.confirm_chosen", { count: chosen.length })}
      disabled=${!chosen.length}
      onConfirm=${confirm}
      onClose=${onClose}
    >
      <p>${t("people.untick")}</p>
      ${people.map(choice)}
    <//>`;
}

function Newcomers({ people, onRemove, reload }) {
  const [confirm, { busy, error }] = useAction(async (person) => {
    await change("confirm", person);
    await reload();
  });
  const [shown, more] = useSome(people, PEOPLE_AT_ONCE);
  const [several, setSeveral] = useState(null);
  if (!people.length) return null;
  const all = html`<button onClick=${() => setSeveral(people)}>${t("people.confirm_several")}</button>`;
  return html`
    <${Card} title=${t("people.newcomers")} aside=${people.length > 1 && all}>
      <p class="muted">${t("people.newcomers_help")}</p>
      <${Failure} error=${error} />
      <ul>
        ${shown.map(
          (person) => html`
            <${Person}
              key=${person.person}
              person=${person}
              note=${t("people.joined", { time: dayAndTime(person.added_unix_s), link: person.link })}
            >
              <button disabled=${busy} onClick=${() => confirm(person)}>${t("people.confirm")}</button>
              <button class="quiet" onClick=${() => onRemove(person)}>${t("people.remove")}</button>
            <//>`,
        )}
      </ul>
      ${more}
      ${several && html`<${Several} people=${several} onConfirmed=${reload} onClose=${() => setSeveral(null)} />`}
    <//>`;
}

const noteOf = ({ locked_out, organizer }) =>
  locked_out ? t("people.locked_out") : organizer && t("people.organizer");

function Members({ people, onRenew, onRemove }) {
  const [wanted, setWanted] = useState("");
  const found = people.filter(({ name }) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  found.sort((first, second) => second.locked_out - first.locked_out);
  const [shown, more] = useSome(found, PEOPLE_AT_ONCE);
  const actions = (person) => html`
    <button class="quiet" onClick=${() => onRenew(person)}>${t("people.renew")}</button>
    <button class="quiet" onClick=${() => onRemove(person)}>${t("people.remove")}</button>`;
  return html`
    <${Card} title=${t("people.members", { count: people.length })}>
      ${
        (wanted || people.length > PEOPLE_AT_ONCE) &&
        html`<${Search} label=${t("people.find")} value=${wanted} onInput=${setWanted} />`
      }
      ${!found.length && html`<${Empty}>${t("people.nobody")}<//>`}
      <ul>
        ${shown.map(
          (person) => html`
            <${Person} key=${person.person} person=${person} note=${noteOf(person)}>
              ${!person.organizer && actions(person)}
            <//>`,
        )}
      </ul>
      ${more}
      <p class="muted note">${t("people.organizers_help")}</p>
    <//>`;
}

function Renewal({ me, person, voting, onRenewed, onClose }) {
  const [nonce] = useState(newNonce);
  const renew = async () => onRenewed(await change("renew", person, { nonce, url: linkAddress(me) }));
  return html`
    <${Confirm}
      title=${t("people.renew_title", person)}
      action=${t("people.renew")}
      onConfirm=${renew}
      onClose=${onClose}
    >
      <p>${t("people.renew_help", person)}</p>
      ${voting && html`<p class="audience">${t("people.renew_voting")}</p>`}
    <//>`;
}

function Removal({ person, onRemoved, onClose }) {
  async function remove() {
    await change("remove", person);
    await onRemoved();
  }
  return html`
    <${Confirm}
      title=${t("people.remove_title", person)}
      action=${t("people.remove")}
      onConfirm=${remove}
      onClose=${onClose}
    >
      <p>${t("people.remove_help")}</p>
    <//>`;
}

function View({ me }) {
  const [answer, reload] = useLoaded(() => organize("people"));
  const [renewing, setRenewing] = useState(null);
  const [renewed, setRenewed] = useState(null);
  const [removing, setRemoving] = useState(null);
  return html`
    <${Asked} answer=${answer}>
      ${({ people, links, unix_s }) => html`
        <${Newcomers} people=${people.filter(isNewcomer)} onRemove=${setRemoving} reload=${reload} />
        <${Members} people=${people.filter(isConfirmed)} onRenew=${setRenewing} onRemove=${setRemoving} />
        <${JoinLinks} me=${me} links=${links} people=${people} nowUnixS=${unix_s} reload=${reload} />`}
    <//>
    ${
      renewing &&
      html`
        <${Renewal}
          me=${me}
          person=${renewing}
          voting=${answer.data?.voting}
          onRenewed=${(reply) => setRenewed({ ...reply, name: renewing.name })}
          onClose=${() => setRenewing(null)}
        />`
    }
    ${
      renewed &&
      html`
        <${NewLink} title=${t("people.renewed_title", renewed)} reply=${renewed} onClose=${() => setRenewed(null)}>
          ${t("people.renewed_help", renewed)}
        <//>`
    }
    ${removing && html`<${Removal} person=${removing} onRemoved=${reload} onClose=${() => setRemoving(null)} />`}`;
}

async function attention() {
  const { people } = await organize("people");
  const counts = {
    "people.waiting": people.filter(isNewcomer).length,
    "people.need_links": people.filter(({ locked_out }) => locked_out).length,
  };
  return Object.entries(counts).flatMap(([key, count]) => (count ? [{ text: t(key, { count }), urgent: true }] : []));
}

export default { route: "people", title: t("people.title"), help: t("people.help"), View, attention };
