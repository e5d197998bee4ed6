// The banners of the operators' dashboard: what is wrong, and which machines have dropped out.

import { Failure, failure } from "../failures.js";
import { Banner } from "../parts.js";
import { html } from "../vendor/htm-preact.js";
import { duration, sentence } from "../words.js";

const INCIDENT_S = 900; // For this long, the loss of a machine stays at the top.

export function Condition({ state, broken, all }) {
  if (broken) return html`<${Failure} tone="bad" error=${broken} />`;
  if (state?.away && !state.keyed) return html`<${Failure} tone="bad" error=${failure("stale", state.away)} />`;
  if (state?.away)
    return html`<${Banner} tone="bad" title=${sentence(state.away)}>What you see may be old. Trying again…<//>`;
  if (!state?.problems) return null;
  const incidents = state.incidents.filter(
    (one, age) => !one.settled || (all && age < 2 && state.unix_s - one.unix_s < INCIDENT_S),
  );
  return html`
    ${
      state.waits_for &&
      html`
        <${Banner} tone="warning" title="This standby serves by itself.">
          Training, decisions and the list of runs wait for ${state.waits_for}.
        <//>`
    }
    ${state.problems.map((text) => html`<${Banner} tone="bad" title="This needs attention.">${text}<//>`)}
    ${incidents.map(
      (one) => html`
        <${Banner} tone=${one.settled ? "good" : "warning"} title="${one.name} dropped out.">
          ${one.text}${" "}
          <span class="muted">
            ${sentence(one.reason)} <span aria-hidden="true">${duration(state.unix_s - one.unix_s)} ago.</span>
          </span>
        <//>`,
    )}`;
}
