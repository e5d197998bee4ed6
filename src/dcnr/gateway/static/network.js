// The gateway's page: the views that its key reaches, and whether anything is wrong.

import { gateways, key, send, useAction, useLive } from "./live.js";
import { Navigation, useBadges } from "./navigation.js";
import { Banner, Card, Empty, Failure, Header } from "./parts.js";
import { OtherGateways, useOutage } from "./standbys.js";
import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { Chat } from "./views/chat.js";
import { Datasets } from "./views/datasets.js";
import { Documents } from "./views/documents.js";
import { Events } from "./views/events.js";
import { Examples } from "./views/examples.js";
import { Machines } from "./views/machines.js";
import { Model } from "./views/model.js";
import { Moderation } from "./views/moderation.js";
import { Overview, SignIn, Totals } from "./views/overview.js";
import { Releases } from "./views/releases.js";
import { Review } from "./views/review.js";
import { Runs } from "./views/runs.js";
import { Vote } from "./views/vote.js";
import { duration, sentence } from "./words.js";

// Shows a view once the key's profile has arrived. In a community, a key of the gateway is `nobody`, which only some
// views accept.
const personal =
  (View, { anybody = false, wide = false } = {}) =>
  ({ profile: { me, error, load }, ...rest }) => {
    useEffect(() => void (me || load()), []);
    if (error)
      return html`
        <${Card}><${Failure} error=${error} /><button class="quiet start" onClick=${load}>Try again</button><//>`;
    if (!me || (me.nobody && !anybody)) return html`<${Empty}>${sentence(me?.nobody) ?? "Connecting…"}<//>`;
    return wide ? html`<${View} me=${me} ...${rest} />` : html`<div class="column reading"><${View} me=${me} /></div>`;
  };

function LiveTotals() {
  const { state, broken } = useLive(0);
  return state?.totals && !broken
    ? html`<${Totals} totals=${state.totals} />`
    : html`<${Empty}>${broken || "Connecting…"}<//>`;
}

// Title and view by route, in the order of the navigation. The first one is the default.
const FOR_PEOPLE = {
  chat: ["Chat", personal(Chat, { anybody: true, wide: true })],
  documents: ["Documents", personal(Documents, { anybody: true })],
  examples: ["Examples", personal(Examples)],
  review: ["Review", personal(Review)],
  vote: ["Vote", personal(Vote, { anybody: true })],
  releases: ["Releases", Releases],
};
const OF_A_PERSON = { ...FOR_PEOPLE, totals: ["Totals", LiveTotals] };
const OF_THE_GATEWAY = {
  "": ["Overview", Overview],
  ...FOR_PEOPLE,
  moderation: ["Moderate", personal(Moderation, { anybody: true })],
  model: ["Model", Model],
  machines: ["Machines", Machines],
  runs: ["Runs", Runs],
  events: ["Events", Events],
  datasets: ["Datasets", Datasets],
};
const INCIDENT_S = 900; // For this long, the loss of a machine stays at the top.

// Returns the route in `#/machines/ID`, its view with its subject, and the navigation.
function useView(views, main, profile) {
  const [, name = "", subject = ""] = location.hash.split("/");
  const route = Object.hasOwn(views, name) ? name : Object.keys(views)[0];
  const [title, View] = views[route];
  const moved = useRef(false);
  useEffect(() => {
    document.title = `${title} · DCNR`;
    if (moved.current && !main.current.contains(document.activeElement)) main.current.focus({ preventScroll: true });
    if (moved.current) scrollTo(0, 0);
    moved.current = true;
  }, [route, subject]);
  const navigation = html`
    <${Navigation}
      views=${Object.entries(views).map(([one, [text]]) => [one, text])}
      current=${route}
      badges=${useBadges(profile.me)}
    />`;
  return [route, (more) => html`<${View} subject=${subject} profile=${profile} ...${more} />`, navigation];
}

// The profile of the key, which `load` fetches and `keep` replaces.
function useProfile() {
  const [me, setMe] = useState(null);
  const keep = (profile) => {
    gateways.set(profile.gateways);
    setMe(profile);
  };
  const [load, { error }] = useAction(async () => keep(await send("api/v1/me")));
  return { me, error: !me && error, load, keep };
}

function Condition({ state, broken, all }) {
  if (broken) return html`<${Banner} tone="bad" title=${broken}>What you see may be old. Trying again…<//>`;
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

function Dashboard({ attempt, onKey }) {
  const { state, broken, refused } = useLive(attempt);
  const [main, profile] = [useRef(), useProfile()];
  const [route, view, navigation] = useView(OF_THE_GATEWAY, main, profile);
  useEffect(() => void (state?.keyed && profile.load()), [state?.keyed]);
  const live = state && !broken && !state.away;
  function content() {
    if (!state?.totals) return html`<${Empty}>Connecting…<//>`;
    if (state.keyed) return view({ state, live });
    return html`<${Totals} totals=${state.totals} /><${SignIn} refused=${refused} onKey=${onKey} />`;
  }
  return html`
    <${Header} live=${live}>${state?.keyed && navigation}<//>
    <main ref=${main} tabindex="-1">
      <div class="banners" role="status"><${Condition} state=${state} broken=${broken} all=${route === ""} /></div>
      ${content()}
    </main>`;
}

// A person's page needs no stream of the network's state, which visitors could use up.
function PersonalPage({ onKey }) {
  const [main, profile] = [useRef(), useProfile()];
  const [, view, navigation] = useView(OF_A_PERSON, main, profile);
  const outage = useOutage(profile.keep);
  useEffect(() => void profile.load(), []);
  return html`
    <${Header} who=${profile.me?.name ?? ""}>${navigation}<//>
    <main ref=${main} tabindex="-1">
      <div class="banners" role="status"><${OtherGateways} outage=${outage} /></div>
      ${view()}${profile.error && html`<${SignIn} onKey=${onKey} />`}
    </main>`;
}

function Page() {
  const [attempt, setAttempt] = useState(0);
  const [, setHash] = useState();
  const onKey = () => setAttempt((old) => old + 1);
  function onHashChange() {
    if (key.fromLink()) onKey();
    setHash(location.hash);
  }
  useEffect(() => addEventListener("hashchange", onHashChange), []);
  return key.isPersonal()
    ? html`<${PersonalPage} key=${attempt} onKey=${onKey} />`
    : html`<${Dashboard} attempt=${attempt} onKey=${onKey} />`;
}

key.fromLink();
render(html`<${Page} />`, document.getElementById("page"));
