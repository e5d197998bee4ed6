// The organizers' section for people: confirming newcomers, renewing a lost link, removing somebody, and join links.

import { useWrite } from "../../actions.js";
import { Confirm } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, Empty, Search, useSome } from "../../parts.js";
import { linkAddress, newNonce } from "../../secret-link.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { dayAndTime } from "../../words.js";
import { JoinLinks, NewLink } from "./links.js";
import { decide, organize } from "./parts.js";

const PEOPLE_AT_ONCE = 20;

const isNewcomer = ({ unconfirmed }) => unconfirmed;
const isConfirmed = ({ unconfirmed }) => !unconfirmed;
const asSeen = ({ person, name, seen }) => ({ person, name, seen });
const wasOvertaken = ({ outcome }) => outcome === "overtaken";
const namesOf = (people) => people.map(({ name }) => name).join(", ");

const Person = ({ person, note, children }) => html`
  <li class="entry" aria-label=${person.name}>
    <p><b><bdi>${person.name}</bdi></b><span class="muted note">${note}</span></p>
    <div class="row">${children}</div>
  </li>`;

// Confirms those of `people` who stay ticked. Whoever joins while it is open is not among them.
function Several({ people, onConfirm, onClose }) {
  const [chosen, setChosen] = useState(people);
  const toggle = (person) => setChosen(people.filter((one) => chosen.includes(one) !== (one === person)));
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
      onConfirm=${(write) => onConfirm(write, chosen)}
      onClose=${onClose}
    >
      <p>${t("people.untick")}</p>
      ${people.map(choice)}
    <//>`;
}

// Says what has become of the `people` in the reply to the last `action`, and offers to undo a confirmation.
function Outcome({ action, people, onChange, onClose }) {
  const [changed, overtaken] = [people.filter((person) => !wasOvertaken(person)), people.filter(wasOvertaken)];
  const [undo, { busy, error }] = useWrite((write) => onChange(write, "unconfirm", changed));
  const text = action === "confirm" ? "people.confirmed" : "people.unconfirmed";
  return html`
    <${Card} name="last-action">
      <div class="row spread">
        <p role="status">${t(text, { names: namesOf(changed) })}</p>
        ${
          action === "confirm" &&
          !error?.reply &&
          html`<button class="quiet" disabled=${busy} onClick=${() => undo()}>${t("people.undo")}</button>`
        }
        <button class="quiet" onClick=${onClose}>${t("common.close")}</button>
      </div>
      ${overtaken.length > 0 && html`<p class="audience">${t("people.overtaken", { names: namesOf(overtaken) })}</p>`}
      <${Failure} error=${error} />
    <//>`;
}

function Newcomers({ people, onConfirm, onRemove }) {
  const [confirm, { busy, error }] = useWrite(onConfirm);
  const [shown, more] = useSome(people, PEOPLE_AT_ONCE);
  const [several, setSeveral] = useState(null);
  if (!people.length && !error && !several) return null;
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
              <button disabled=${busy} onClick=${() => confirm([person])}>${t("people.confirm")}</button>
              <button class="quiet" onClick=${() => onRemove(person)}>${t("people.remove")}</button>
            <//>`,
        )}
      </ul>
      ${more}
      ${several && html`<${Several} people=${several} onConfirm=${onConfirm} onClose=${() => setSeveral(null)} />`}
    <//>`;
}

const noteOf = ({ locked_out, organizer }) =>
  locked_out ? t("people.locked_out") : organizer && t("people.organizer");

function Members({ people, onRenew, onUnconfirm, onRemove }) {
  const [wanted, setWanted] = useState("");
  const found = people.filter(({ name }) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  found.sort((first, second) => second.locked_out - first.locked_out);
  const [shown, more] = useSome(found, PEOPLE_AT_ONCE);
  const actions = (person) => html`
    <button class="quiet" onClick=${() => onRenew(person)}>${t("people.renew")}</button>
    ${person.link && html`<button class="quiet" onClick=${() => onUnconfirm(person)}>${t("people.unconfirm")}</button>`}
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

function Renewal({ me, person, voting, reload, onRenewed, onClose }) {
  const [nonce] = useState(newNonce);
  const request = { ...asSeen(person), nonce, url: linkAddress(me) };
  const renew = async (write) => onRenewed(await decide(write, "people/renew", request).finally(reload));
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

const Unconfirmation = ({ person, onChange, onClose }) => html`
  <${Confirm}
    title=${t("people.unconfirm_title", person)}
    action=${t("people.unconfirm")}
    onConfirm=${(write) => onChange(write, "unconfirm", [person])}
    onClose=${onClose}
  >
    <p>${t("people.unconfirm_help")}</p>
  <//>`;

const Removal = ({ person, reload, onClose }) => html`
  <${Confirm}
    title=${t("people.remove_title", person)}
    action=${t("people.remove")}
    onConfirm=${(write) => decide(write, "people/remove", asSeen(person)).finally(reload)}
    onClose=${onClose}
  >
    <p>${t("people.remove_help")}</p>
  <//>`;

function View({ me }) {
  const [answer, reload] = useLoaded(() => organize("people"));
  const [renewing, setRenewing] = useState(null);
  const [renewed, setRenewed] = useState(null);
  const [removing, setRemoving] = useState(null);
  const [unconfirming, setUnconfirming] = useState(null);
  const [last, setLast] = useState(null);
  async function change(write, action, people) {
    const reply = await decide(write, `people/${action}`, { people: people.map(asSeen) }).finally(reload);
    setLast((before) => ({ key: (before?.key ?? 0) + 1, action, people: reply.people }));
  }
  const confirm = (write, people) => change(write, "confirm", people);
  return html`
    <${Asked} answer=${answer}>
      ${({ people, links, unix_s }) => html`
        <${Newcomers} people=${people.filter(isNewcomer)} onConfirm=${confirm} onRemove=${setRemoving} />
        <${Members}
          people=${people.filter(isConfirmed)}
          onRenew=${setRenewing}
          onUnconfirm=${setUnconfirming}
          onRemove=${setRemoving}
        />
        <${JoinLinks} me=${me} links=${links} people=${people} nowUnixS=${unix_s} reload=${reload} />`}
    <//>
    ${last && html`<${Outcome} ...${last} onChange=${change} onClose=${() => setLast(null)} />`}
    ${
      renewing &&
      html`
        <${Renewal}
          me=${me}
          person=${renewing}
          voting=${answer.data?.voting}
          reload=${reload}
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
    ${
      unconfirming &&
      html`<${Unconfirmation} person=${unconfirming} onChange=${change} onClose=${() => setUnconfirming(null)} />`
    }
    ${removing && html`<${Removal} person=${removing} reload=${reload} onClose=${() => setRemoving(null)} />`}`;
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
