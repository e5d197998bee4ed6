// Lending a computer: the command that joins as a member's own machine, her machines, and those proposed to her.

import { useWrite } from "../actions.js";
import { Confirm } from "../dialogs.js";
import { Failure } from "../failures.js";
import { send } from "../live.js";
import { useLoaded } from "../loading.js";
import { copy } from "../markdown.js";
import { reportProposals } from "../navigation.js";
import { Asked, Card } from "../parts.js";
import { linkAddress, newNonce } from "../secret-link.js";
import { Waits } from "../standbys.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";

const ID_DIGITS = 12;
const SYSTEMS = { posix: t("lending.posix"), windows: t("lending.windows"), installed: t("lending.installed") };

// A machine in a list. Whoever runs it has chosen its name, so its id is shown too.
export const Machine = ({ machine: { machine, name, connected }, note, children }) => html`
  <li class="entry" aria-label=${name}>
    <p>
      <b><bdi>${name}</bdi></b>
      <span class="muted note">
        ${connected ? t("lending.connected") : t("lending.off")} · ${machine.slice(0, ID_DIGITS)}
      </span>
      ${note && html`<span class="muted note">${note}</span>`}
    </p>
    <div class="row">${children}</div>
  </li>`;

const selectAll = ({ target }) => target.select();

function Command({ commands }) {
  const systems = Object.keys(SYSTEMS).filter((name) => name in commands);
  const likely = /^Win/.test(navigator.platform) && commands.windows ? "windows" : systems[0];
  const [system, setSystem] = useState(likely);
  const choice = (name) => html`
    <label class="check">
      <input type="radio" name="system" checked=${system === name} onChange=${() => setSystem(name)} />${SYSTEMS[name]}
    </label>`;
  return html`
    ${
      systems.length > 1
        ? html`<div role="radiogroup" aria-label=${t("lending.system")}>${systems.map(choice)}</div>`
        : html`<p>${t("lending.install_first")}</p>`
    }
    <label class="field">
      ${system === "windows" ? t("lending.paste_windows") : t("lending.paste")}
      <textarea class="command" rows="7" readonly value=${commands[system]} onFocus=${selectAll} />
    </label>
    <button class="start" onClick=${({ target }) => copy(commands[system], target)}>${t("common.copy")}</button>
    <p class="muted note">${t("lending.once")}</p>`;
}

function Lend({ me }) {
  const [commands, setCommands] = useState(null);
  const [show, { busy, error }] = useWrite(async (write) => {
    setCommands((await write("api/v1/me/machines/lend", { nonce: newNonce(), url: linkAddress(me) })).commands);
  });
  return html`
    <${Card}>
      <h1>${t("view.lending")}</h1>
      <p>${t("lending.help")}</p>
      ${commands && html`<${Command} commands=${commands} />`}
      <button class="start ${commands ? "quiet" : ""}" disabled=${busy} onClick=${show}>
        ${commands ? t("lending.another") : t("lending.show")}
      </button>
      <${Failure} error=${error} />
    <//>`;
}

function Machines({ machines, reload }) {
  const [leaving, setLeaving] = useState(null);
  const decide = (write, { machine, seen }, own) =>
    write("api/v1/me/machines/decide", { machine, seen, own }).finally(reload);
  const [answer, { busy, error }] = useWrite(decide);
  const proposal = (one) => html`
    <${Machine} key=${one.machine} machine=${one}>
      <button disabled=${busy} onClick=${() => answer(one, true)}>${t("lending.accept")}</button>
      <button class="quiet" disabled=${busy} onClick=${() => answer(one, false)}>${t("lending.decline")}</button>
    <//>`;
  const own = (one) => html`
    <${Machine} key=${one.machine} machine=${one}>
      <button class="quiet" onClick=${() => setLeaving(one)}>${t("lending.give_up")}</button>
    <//>`;
  const [proposed, owned] = [machines.filter(({ owner }) => !owner), machines.filter(({ owner }) => owner)];
  return html`
    <${Failure} error=${error} />
    ${
      proposed.length > 0 &&
      html`
        <${Card} title=${t("lending.proposed")}>
          <p class="muted">${t("lending.proposed_help")}</p>
          <ul>${proposed.map(proposal)}</ul>
        <//>`
    }
    ${owned.length > 0 && html`<${Card} title=${t("lending.own")}><ul>${owned.map(own)}</ul><//>`}
    ${
      leaving &&
      html`
        <${Confirm}
          title=${t("lending.give_up_title", leaving)}
          action=${t("lending.give_up")}
          onConfirm=${(write) => decide(write, leaving, false)}
          onClose=${() => setLeaving(null)}
        >
          <p>${t("lending.give_up_help")}</p>
        <//>`
    }`;
}

async function loadMachines() {
  const reply = await send("api/v1/me/machines");
  reportProposals(reply);
  return reply;
}

function OwnMachines() {
  const [answer, reload] = useLoaded(loadMachines);
  return html`
    <${Asked} answer=${answer}>${({ machines }) => html`<${Machines} machines=${machines} reload=${reload} />`}<//>`;
}

export const Lending = ({ me }) =>
  me.waits_for ? html`<${Waits} me=${me} what=${t("lending.waits")} />` : html`<${OwnMachines} /><${Lend} me=${me} />`;
