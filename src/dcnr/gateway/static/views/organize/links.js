// The organizers' list of join links, and the dialogs that make, show and revoke one.

import { WarningNote } from "../../accepting.js";
import { Confirm, Dialog } from "../../dialogs.js";
import { Card, Empty, useSome } from "../../parts.js";
import { linkAddress, newNonce, SecretLink } from "../../secret-link.js";
import { t } from "../../texts.js";
import { html, useRef, useState } from "../../vendor/htm-preact.js";
import { dayAndTime } from "../../words.js";
import { decide } from "./parts.js";

const [USES, USES_MOST] = [50, 1000];
const [DAYS, DAYS_MOST] = [7, 365];
const LINKS_AT_ONCE = 5;

// Shows a new link once. `reply` has the `links` at all gateways, and the QR code of the first.
export function NewLink({ title, reply: { links, qr_code }, onClose, children }) {
  const [first, ...spare] = links;
  const close = html`<button onClick=${onClose}>${t("common.close")}</button>`;
  return html`
    <${Dialog} title=${title} buttons=${close} onClose=${onClose}>
      <p>${children}</p>
      <${SecretLink} link=${first} label=${t("links.link")} qrCode=${qr_code} qrLabel=${t("links.qr_code")} />
      <${WarningNote} link=${first} />
      ${spare.map((link, at) => html`<${SecretLink} link=${link} label=${t("links.spare", { number: at + 1 })} />`)}
    <//>`;
}

function Creation({ me, onCreated, onClose }) {
  const [nonce, setNonce] = useState(newNonce);
  const [uses, days] = [useRef(), useRef()];
  const [valid, setValid] = useState(true);
  function check() {
    setNonce(newNonce()); // With the old one, a lost reply would bring back the link with the old limits.
    setValid(uses.current.checkValidity() && days.current.checkValidity());
  }
  async function create(write) {
    const limits = { uses: uses.current.valueAsNumber, days: days.current.valueAsNumber };
    await onCreated(await decide(write, "links", { ...limits, nonce, url: linkAddress(me) }));
  }
  const field = (ref, label, initial, most) => html`
    <label class="field">
      ${label}
      <input ref=${ref} type="number" required min="1" max=${most} defaultValue=${initial} onInput=${check} />
    </label>`;
  return html`
    <${Confirm}
      title=${t("links.new")}
      action=${t("links.create")}
      disabled=${!valid}
      onConfirm=${create}
      onClose=${onClose}
    >
      <p>${t("links.warning")}</p>
      ${field(uses, t("links.uses", { most: USES_MOST }), USES, USES_MOST)}
      ${field(days, t("links.days", { most: DAYS_MOST }), DAYS, DAYS_MOST)}
    <//>`;
}

// It shows the `people` of the moment at which it was opened, which the link's `seen` stands for.
function Revocation({ link, people, reload, onClose }) {
  const joined = people.filter((person) => person.link === link.link && !person.organizer);
  const newcomers = joined.filter(({ unconfirmed }) => unconfirmed);
  const [whom, setWhom] = useState("nobody");
  const removal = { unconfirmed: whom === "unconfirmed", people: whom === "people" };
  const revoke = (write) =>
    decide(write, "links/revoke", { link: link.link, seen: link.seen, ...removal }).finally(reload);
  const choice = (value, text, affected = []) => html`
    <label class="check">
      <input type="radio" name="whom" checked=${whom === value} onChange=${() => setWhom(value)} />
      <span>${text} <bdi class="muted">${affected.map(({ name }) => name).join(", ")}</bdi></span>
    </label>`;
  return html`
    <${Confirm} title=${t("links.revoke_title")} action=${t("links.revoke")} onConfirm=${revoke} onClose=${onClose}>
      <p>${t("links.revoke_help")}</p>
      ${choice("nobody", t("links.remove_nobody"))}
      ${choice("unconfirmed", t("links.remove_unconfirmed", { count: newcomers.length }), newcomers)}
      ${joined.length > newcomers.length && choice("people", t("links.remove_all", { count: joined.length }), joined)}
      ${whom !== "nobody" && html`<p class="audience">${t("links.removal_help")}</p>`}
    <//>`;
}

function stateOf({ revoked, joined, uses, until_unix_s }, nowUnixS) {
  if (revoked) return t("links.revoked");
  if (joined >= uses) return t("links.used_up");
  return until_unix_s < nowUnixS ? t("links.expired") : t("links.valid", { time: dayAndTime(until_unix_s) });
}

export function JoinLinks({ me, links, people, nowUnixS, reload }) {
  const [creating, setCreating] = useState(false);
  const [created, setCreated] = useState(null);
  const [revoking, setRevoking] = useState(null);
  const [shown, more] = useSome([...links].reverse(), LINKS_AT_ONCE);
  async function onCreated(reply) {
    setCreated(reply);
    await reload();
  }
  const hasPeople = ({ link }) => people.some((person) => person.link === link && !person.organizer);
  const create = html`<button onClick=${() => setCreating(true)}>${t("links.new")}</button>`;
  return html`
    <${Card} title=${t("links.title")} aside=${create}>
      ${!links.length && html`<${Empty}>${t("links.none")}<//>`}
      <ul>
        ${shown.map(
          (link) => html`
            <li class="entry" key=${link.link} aria-label=${link.link}>
              <p>
                <b>${t("links.joined", link)}</b>
                <span class="muted note">${stateOf(link, nowUnixS)} · ${link.link}</span>
              </p>
              ${
                (!link.revoked || hasPeople(link)) &&
                html`
                  <button class="quiet" onClick=${() => setRevoking({ link, people })}>
                    ${link.revoked ? t("links.remove_people") : t("links.revoke")}
                  </button>`
              }
            </li>`,
        )}
      </ul>
      ${more}
      ${creating && html`<${Creation} me=${me} onCreated=${onCreated} onClose=${() => setCreating(false)} />`}
      ${
        created &&
        html`
          <${NewLink} title=${t("links.new")} reply=${created} onClose=${() => setCreated(null)}>
            ${t("links.created_help")}
          <//>`
      }
      ${revoking && html`<${Revocation} ...${revoking} reload=${reload} onClose=${() => setRevoking(null)} />`}
    <//>`;
}
