// The gateway's dashboard: its views, and whether anything is wrong.
import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { useLive } from "./live.js";
import { Navigation } from "./navigation.js";
import { Banner, Empty, Header } from "./parts.js";
import { Datasets, Releases } from "./views/library.js";
import { Events } from "./views/events.js";
import { Machines } from "./views/machines.js";
import { Model } from "./views/model.js";
import { Overview, Totals } from "./views/overview.js";
import { Runs } from "./views/runs.js";
import { duration, sentence } from "./words.js";

// Title and view by route, in the order of the navigation.
const VIEWS = {
  "": ["Overview", Overview],
  model: ["Model", Model],
  machines: ["Machines", Machines],
  runs: ["Runs", Runs],
  events: ["Events", Events],
  datasets: ["Datasets", Datasets],
  releases: ["Releases", Releases],
};
const INCIDENT_S = 900; // For this long, the loss of a machine stays at the top.

// The view and its subject, from `#/machines/ID`.
function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => addEventListener("hashchange", () => setHash(location.hash)), []);
  const [, view = "", subject = ""] = hash.split("/");
  return [Object.hasOwn(VIEWS, view) ? view : "", subject];
}

function Condition({ state, broken, all }) {
  if (broken) return html`<${Banner} tone="bad" title=${broken}>What you see may be old. Trying again…<//>`;
  if (state?.away) return html`<${Banner} tone="bad" title=${sentence(state.away)}>What you see may be old. Trying again…<//>`;
  if (!state?.problems) return null;
  const incidents = state.incidents.filter((one, age) => !one.settled || (all && age < 2 && state.unix_s - one.unix_s < INCIDENT_S));
  return html`
    ${state.problems.map((text) => html`<${Banner} tone="bad" title="This needs attention.">${text}<//>`)}
    ${incidents.map(
      (one) => html`
        <${Banner} tone=${one.settled ? "good" : "warning"} title="${one.name} dropped out.">
          ${one.text}${" "}
          <span class="muted">${sentence(one.reason)} <span aria-hidden="true">${duration(state.unix_s - one.unix_s)} ago.</span></span>
        <//>`,
    )}`;
}

function Page() {
  const [attempt, setAttempt] = useState(0);
  const { state, broken, refused } = useLive(attempt);
  const [view, subject] = useRoute();
  const main = useRef();
  const moved = useRef(false);
  const [title, View] = VIEWS[view];
  useEffect(() => {
    document.title = `${title} · DCNR`;
    if (moved.current) main.current.focus({ preventScroll: true }), scrollTo(0, 0);
    moved.current = true;
  }, [view, subject]);
  const live = state && !broken && !state.away;
  const views = Object.entries(VIEWS).map(([route, [text]]) => [route, text]);
  return html`
    <${Header} live=${live}>${state?.keyed && html`<${Navigation} views=${views} current=${view} />`}<//>
    <main ref=${main} tabindex="-1">
      <div class="banners" role="status"><${Condition} state=${state} broken=${broken} all=${view === ""} /></div>
      ${!state?.totals
        ? html`<${Empty}>Connecting…<//>`
        : state.keyed
          ? html`<${View} state=${state} subject=${subject} live=${live} />`
          : html`<${Totals} totals=${state.totals} refused=${refused} onKey=${() => setAttempt(attempt + 1)} />`}
    </main>`;
}

render(html`<${Page} />`, document.getElementById("page"));
