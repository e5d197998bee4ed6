// The gateway's page: the views that its key reaches, and whether anything is wrong.

import { CommunityHeader, keepOnDevice } from "./app.js";
import { useOtherTabs } from "./drafts.js";
import { Failure, failure, IsOperator } from "./failures.js";
import { keepKey, restoreKey } from "./key-cookie.js";
import { gateways, key, lastProfile, linkTarget, send, useAction, useLive } from "./live.js";
import { Navigation, useBadges } from "./navigation.js";
import { Card, Empty } from "./parts.js";
import { takeLink, useSignIn } from "./signing-in.js";
import { Outage, SingleCopy, useOutage } from "./standbys.js";
import { useCanceledSubmissions } from "./submitting.js";
import { language, t } from "./texts.js";
import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { Changes } from "./views/changes.js";
import { Chat } from "./views/chat.js";
import { Condition } from "./views/condition.js";
import { Datasets } from "./views/datasets.js";
import { Devices } from "./views/devices.js";
import { Documents } from "./views/documents.js";
import { Events } from "./views/events.js";
import { Examples } from "./views/examples.js";
import { Help } from "./views/help.js";
import { JoinPage, joinSecret, Waiting } from "./views/join.js";
import { Lending } from "./views/lending.js";
import { Machines } from "./views/machines.js";
import { Model } from "./views/model.js";
import { Moderation } from "./views/moderation.js";
import { Organize } from "./views/organize/page.js";
import { Overview } from "./views/overview.js";
import { OwnData } from "./views/own-data.js";
import { Releases } from "./views/releases.js";
import { Review } from "./views/review.js";
import { Runs } from "./views/runs.js";
import { NotSignedIn, SignIn } from "./views/sign-in.js";
import { SignOut, SignOutView } from "./views/sign-out.js";
import { Totals } from "./views/totals.js";
import { Vote } from "./views/vote.js";

// Shows a view once the key's profile has arrived. In a community, a key of the gateway is `nobody`, which only some
// views accept.
const personal =
  (View, { anybody = false, wide = false } = {}) =>
  ({ profile: { me, error, load }, ...rest }) => {
    useEffect(() => void (me || load()), []);
    if (error)
      return html`
        <${Card}>
          <${Failure} error=${error} /><button class="quiet start" onClick=${load}>${t("common.try_again")}</button>
        <//>`;
    if (!me) return html`<${Empty}>${t("page.connecting")}<//>`;
    if (me.nobody && !anybody) return html`<${Failure} tone="warning" error=${failure("not_a_person", me.nobody)} />`;
    return wide
      ? html`<${View} me=${me} ...${rest} />`
      : html`<div class="column reading"><${View} me=${me} subject=${rest.subject} /></div>`;
  };

function LiveTotals() {
  const { state, broken } = useLive(0);
  if (broken) return html`<${Failure} error=${broken} />`;
  return state?.totals ? html`<${Totals} totals=${state.totals} />` : html`<${Empty}>${t("page.connecting")}<//>`;
}

// Title, view and rank by route, in the order of the navigation. The first one is the default.
const FOR_PEOPLE = {
  chat: [t("view.chat"), personal(Chat, { anybody: true, wide: true })],
  documents: [t("view.documents"), personal(Documents, { anybody: true })],
  examples: [t("view.examples"), personal(Examples)],
  review: [t("view.review"), personal(Review)],
  vote: [t("view.vote"), personal(Vote, { anybody: true })],
  releases: [t("view.releases"), Releases, "minor"],
};

const OF_A_PERSON = {
  ...FOR_PEOPLE,
  lend: [t("view.lending"), personal(Lending), "minor"],
  totals: [t("view.totals"), LiveTotals, "minor"],
  changes: [t("view.changes"), personal(Changes), "minor"],
  devices: [t("view.devices"), personal(Devices), "minor"],
  data: [t("view.data"), personal(OwnData), "minor"],
  help: [t("view.help"), Help, "minor"],
  "sign-out": [t("sign_out.submit"), personal(SignOutView), "minor"],
};
const OF_AN_ORGANIZER = {
  chat: FOR_PEOPLE.chat,
  organize: [t("view.organize"), personal(Organize), "leading"],
  ...OF_A_PERSON,
};
const OF_A_NEWCOMER = {
  waiting: [t("join.title"), personal(Waiting)],
  devices: OF_A_PERSON.devices,
  data: OF_A_PERSON.data,
  "sign-out": OF_A_PERSON["sign-out"],
};
// The routes of the views that open with a remembered profile while the gateway is off.
const OFFLINE_ROUTES = ["chat", "waiting", "devices", "sign-out"];
const OF_THE_GATEWAY = {
  "": [t("view.overview"), Overview],
  ...FOR_PEOPLE,
  releases: [t("view.releases"), Releases],
  moderation: [t("view.moderation"), personal(Moderation, { anybody: true })],
  model: [t("view.model"), Model],
  machines: [t("view.machines"), Machines],
  runs: [t("view.runs"), Runs],
  events: [t("view.events"), Events],
  datasets: [t("view.datasets"), Datasets],
};

function viewsOf(me) {
  if (me?.unconfirmed) return OF_A_NEWCOMER;
  const views = me?.organizer ? OF_AN_ORGANIZER : OF_A_PERSON;
  const { lend, ...withoutLending } = views;
  return me && !me.community ? withoutLending : views;
}

// Returns the route in `#/machines/ID`, its view with its subject, the navigation, and its title.
function useView(views, main, profile) {
  const [, name = "", subject = ""] = location.hash.split("/");
  const route = Object.hasOwn(views, name) ? name : Object.keys(views)[0];
  const [title, View] = views[route];
  const moved = useRef(false);
  useEffect(() => {
    if (moved.current && !main.current.contains(document.activeElement)) main.current.focus({ preventScroll: true });
    if (moved.current) scrollTo(0, 0);
    moved.current = true;
  }, [route, subject]);
  const navigation = html`
    <${Navigation}
      views=${Object.entries(views).map(([target, [text, , rank]]) => [target, text, rank])}
      current=${route}
      badges=${useBadges(profile.me)}
    />`;
  return [route, (more) => html`<${View} subject=${subject} profile=${profile} ...${more} />`, navigation, title];
}

// The profile of the key, which `load` fetches and `keep` replaces.
function useProfile() {
  const [me, setMe] = useState(null);
  const keep = (profile) => {
    gateways.set(profile.gateways);
    lastProfile.set(profile);
    keepKey();
    setMe(profile);
  };
  const [load, { error }] = useAction(async () => {
    for (;;) {
      const asked = key.get();
      const profile = await send("api/v1/me");
      if (asked === key.get()) return keep(profile); // Otherwise it is a former key's.
    }
  });
  const reset = () => {
    setMe(null);
    load();
  };
  return { me, error: !me && error, load, keep, reset };
}

function Dashboard({ attempt, onOffer }) {
  const { state, broken, refused } = useLive(attempt);
  const [main, profile] = [useRef(), useProfile()];
  const [route, view, navigation, title] = useView(OF_THE_GATEWAY, main, profile);
  useEffect(() => void (state?.keyed && profile.load()), [state?.keyed]);
  useCanceledSubmissions(profile.me);
  const live = state && !broken && !state.away;
  function content() {
    if (!state?.totals) return html`<${Empty}>${t("page.connecting")}<//>`;
    if (state.keyed) return html`<${IsOperator.Provider} value=${true}>${view({ state, live })}<//>`;
    return html`<${SignIn} refused=${refused} onOffer=${onOffer} /><${Totals} totals=${state.totals} />`;
  }
  return html`
    <${CommunityHeader} title=${title} live=${live}>${state?.keyed && navigation}<//>
    <main ref=${main} tabindex="-1" lang=${state?.keyed && !(route in FOR_PEOPLE) ? "en" : language}>
      <div class="banners" role="status"><${Condition} state=${state} broken=${broken} all=${route === ""} /></div>
      ${content()}
    </main>`;
}

// A person's page needs no stream of the network's state, which visitors could use up.
function PersonalPage({ onOffer }) {
  const [main, profile] = [useRef(), useProfile()];
  const outage = useOutage(profile.keep, profile.reset);
  useCanceledSubmissions(profile.me);
  const remembered = !profile.me && outage && lastProfile.get();
  const me = remembered ? { ...remembered, remembered: true } : profile.me;
  const [route, view, navigation, title] = useView(viewsOf(me), main, remembered ? { me } : profile);
  function content() {
    if (route === "help") return view();
    if (profile.error?.status === 401)
      return html`
        <${SignIn} refused onOffer=${onOffer} />
        <div class="join"><${SignOut} me=${lastProfile.get() ?? {}} /></div>`;
    return (profile.me || !outage || (remembered && OFFLINE_ROUTES.includes(route))) && view();
  }
  useEffect(() => void profile.load(), []);
  return html`
    <${CommunityHeader} title=${title} who=${me?.name ?? ""}>${navigation}<//>
    <main ref=${main} tabindex="-1">
      <div class="banners" role="status"><${Outage} error=${outage} /></div>
      ${content()}
    </main>`;
}

// `link`: the offer of the personal link with which the page was loaded.
function Page({ link }) {
  const [attempt, setAttempt] = useState(0);
  const [, redraw] = useState();
  const onKey = () => setAttempt((old) => old + 1);
  const [signIn, pending, drop] = useSignIn(link, onKey);
  function onHashChange() {
    linkTarget.keep();
    const offer = takeLink();
    if (offer) signIn(offer);
    redraw({});
  }
  useEffect(() => addEventListener("hashchange", onHashChange), []);
  useOtherTabs((event) => key.isChangedBy(event) && onKey());
  const secret = joinSecret();
  if (secret !== undefined) return html`<${JoinPage} key=${secret} secret=${secret} onKey=${onKey} />`;
  const retry = () => signIn(pending.offer);
  if (pending && !pending.error) return html`<main><${Empty}>${t("page.connecting")}<//></main>`;
  return html`
    ${
      key.isPersonal()
        ? html`<${PersonalPage} key=${attempt} onOffer=${signIn} />`
        : html`<${Dashboard} attempt=${attempt} onOffer=${signIn} />`
    }
    ${pending && html`<${NotSignedIn} error=${pending.error} onRetry=${retry} onClose=${drop} />`}`;
}

linkTarget.keep();
const link = takeLink();
keepOnDevice();
restoreKey(link).then(() => render(html`<${Page} link=${link} /><${SingleCopy} />`, document.getElementById("page")));
