// Sessions side by side: their curves, their results and their settings.

import { Curves } from "../chart.js";
import { Card, Dot, Empty, Table } from "../parts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { moment, number, speed, unit } from "../words.js";

export const isOngoing = (session) => !["finished", "failed", "stopped", "suspended"].includes(session.state);
export const hostsOf = (session) => [...new Set(Object.values(session.placement))];
// With quantized gradients, a model that no machine can hold, or a session with twins, is a pipeline all the same.
export const isDataParallel = (session) =>
  session.settings["gradient bits"] > 0 && session.settings.redundancy < 2 && hostsOf(session).length === 1;

// The sessions: ongoing ones first, then the newest. Each `title` is unique.
export function sessionsOf(state) {
  const all = Object.entries(state.sessions).map(([id, session]) => ({ id, ...session }));
  all.sort((a, b) => b.created_unix_s - a.created_unix_s);
  for (const [age, one] of all.entries()) {
    one.colour = age;
    one.title = all.some((other) => other !== one && other.name === one.name)
      ? `${one.name} ${one.id.slice(0, 6)}`
      : one.name;
  }
  return all.sort((a, b) => isOngoing(b) - isOngoing(a));
}

const RESULTS = {
  state: (one) => one.state + (one.reason && one.reason !== "requested" ? `: ${one.reason}` : ""),
  step: (one) => `${number(one.step)} of ${number(one.steps)}`,
  loss: (one) => one.loss?.toFixed(4),
  "validation loss": (one) => Object.values(one.validations).at(-1),
  speed: (one) => one.per_s && `${speed(one.per_s)} ${unit(one)}/s`,
  created: (one) => moment(one.created_unix_s),
};

export function Runs({ state }) {
  const [hidden, setHidden] = useState({});
  const sessions = sessionsOf(state);
  if (!sessions.length) return html`<${Card} title="Runs"><${Empty}>There is no session yet.<//><//>`;
  const drawn = sessions.filter((one) => !hidden[one.id] && Object.keys(one.losses).length);
  const settings = sessions.map((one) => ({
    model: one.model,
    dataset: one.dataset_name || one.dataset.slice(0, 12),
    ...one.settings,
  }));
  const row = (name, cells, differs) => html`
    <tr class=${differs ? "differs" : ""}>
      <th scope="row">${name}</th>${cells.map((cell) => html`<td>${cell ?? "–"}</td>`)}
    </tr>`;
  const head = sessions.map(
    (one) => html`
      <label>
        <input
          type="checkbox"
          checked=${!hidden[one.id]}
          onChange=${() => setHidden({ ...hidden, [one.id]: !hidden[one.id] })}
        />
        <${Dot} number=${one.colour} /> ${one.title}
      </label>`,
  );
  return html`
    <${Card} title="Curves">
      ${drawn.length ? html`<${Curves} sessions=${drawn} />` : html`<${Empty}>No curve is shown.<//>`}
    <//>
    <${Card}
      title="Results and settings"
      aside=${sessions.length > 1 && html`<span class="muted">Settings that differ are marked.</span>`}
    >
      <${Table} label="Runs" head=${["Run", ...head]}>
        ${Object.entries(RESULTS).map(([name, of]) => row(name, sessions.map(of)))}
        ${Object.keys(Object.assign({}, ...settings)).map((name) => {
          const cells = settings.map((one) => one[name]);
          return row(name, cells, new Set(cells).size > 1);
        })}
      <//>
    <//>`;
}
