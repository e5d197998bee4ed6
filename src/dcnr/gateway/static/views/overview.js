// The first view: what is trained, how fast and by whom, and how to take part.

import { Curves } from "../chart.js";
import { useAsked } from "../live.js";
import { Card, Empty, Facts } from "../parts.js";
import { html } from "../vendor/htm-preact.js";
import { amount, count, duration, number, sentence, speed } from "../words.js";
import { MachineList, ranked } from "./machines.js";
import { isOngoing, sessionsOf } from "./runs.js";
import { Talk } from "./talk.js";

const MACHINES = 8;
const STATES = {
  running: "Training",
  starting: "Starting",
  recovering: "Recovering",
  waiting: "Waiting",
  finished: "Finished",
};

function Training({ session, state, live }) {
  const { data: model } = useAsked(`api/v1/sessions/${session.id}/model`);
  const size = model && `${amount(model.vnodes.reduce((sum, vnode) => sum + vnode.parameters, 0))} parameters`;
  const about = [
    session.name !== session.model && `model ${session.model}`,
    size,
    session.dataset_name && `dataset ${session.dataset_name}`,
    session.settings.exact?.startsWith("mixed") && session.settings.exact,
  ];
  const soon = isOngoing(session) && "…";
  const isCalm = !state.problems.length && state.incidents.every((incident) => incident.settled);
  const fine = live && !state.away && session.state === "running" && isCalm;
  return html`
    <section class="card training" aria-label="Training">
      <p class="state ${session.state}">
        ${STATES[session.state] ?? sentence(session.state).slice(0, -1)}${fine && " · all is well"}
      </p>
      <h1>${session.name}</h1>
      <p class="muted">${about.filter(Boolean).join(" · ")}</p>
      <progress max=${session.steps} value=${session.step} aria-label="Steps" />
      <p class="muted">
        Step ${number(session.step)} of ${number(session.steps)}
        ${session.checkpoint > 0 && `, checkpoint at step ${number(session.checkpoint)}`}
        ${session.steps_to_replay > 0 && `, ${count(session.steps_to_replay, "step")} to compute again`}
      </p>
      <${Facts} large rows=${[
        ["Loss", session.loss?.toFixed(3) ?? soon],
        [`${session.unit === "rows" ? "Examples" : "Tokens"} per second`, session.per_s ? speed(session.per_s) : soon],
        ["Time left", session.per_s ? duration(session.left_s) : soon],
        ["Machines at work", isOngoing(session) && `${number(session.working)} of ${number(state.totals.machines)}`],
      ]} />
      ${
        Object.keys(session.losses).length
          ? html`<${Curves} sessions=${[{ ...session, colour: 0 }]} />`
          : html`<${Empty}>The curves begin with the first step.<//>`
      }
    </section>`;
}

function Access({ state }) {
  const api = state.public_url ? `${state.public_url}/v1` : new URL("v1", location.href).href;
  const machines = state.community
    ? html`
      <code>dcnr invite</code> prints an invite for <code>dcnr join</code>. With <code>--for NAME</code>, its machines
      belong to that person.`
    : html`
      Only a community has invites, and this network has none. <code>dcnr up --listen 0.0.0.0:50050</code> founds one;
      then run <code>dcnr invite</code>.`;
  return html`
    <${Card} title="Connect and invite" name="access">
      <${Facts} rows=${[
        ["API address", html`<code>${api}</code> is the base URL for OpenAI clients.`],
        ["Invite people", html`<code>dcnr people add NAME</code> prints a personal link to chat, correct and vote.`],
        ["Invite machines", machines],
      ]} />
    <//>`;
}

export function Overview({ state, subject, live }) {
  const sessions = sessionsOf(state);
  const session = sessions.find((one) => one.id === subject) ?? sessions[0];
  const others = sessions.filter((one) => one !== session && isOngoing(one));
  const machines = ranked(state);
  return html`
    <div class="overview">
      <div class="column">
        ${
          session
            ? html`<${Training} session=${session} state=${state} live=${live} />`
            : !state.waits_for &&
              html`
                <${Card}>
                  <h1>Nothing is trained yet</h1>
                  <${Empty}><code>dcnr train FILE --data PATH --steps N</code> begins a session.<//>
                <//>`
        }
        ${
          others.length > 0 &&
          html`
            <p class="others">
              Also in training:${" "}
              ${others.map(
                (one) => html`
                  <a href="#//${one.id}">${one.name}</a>`,
              )}
            </p>`
        }
      </div>
      <div class="column">
        <${Card}
          title="Machines"
          aside=${machines.length > MACHINES && html`<a href="#/machines">All ${number(machines.length)}</a>`}
        >
          <${MachineList} machines=${machines.slice(0, MACHINES)} total=${state.totals.flops} />
        <//>
        <${Access} state=${state} />
        <${Talk} models=${state.talk} />
      </div>
    </div>`;
}
