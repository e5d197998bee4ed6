// The organizers' section for erasure: members' requests, the plan of an erasure, and what remains after it.

import { useWrite } from "../../actions.js";
import { Dialog } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { useAction } from "../../live.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, Empty, Search, useSome } from "../../parts.js";
import { Corrections } from "../../submissions.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { dayAndTime } from "../../words.js";
import { decide, organize } from "./parts.js";

const PEOPLE_AT_ONCE = 20;
const OBSTACLES = {
  training: "erasure.waits_training",
  sessions: "erasure.waits_sessions",
  votes: "erasure.waits_votes",
};
const REMAINS = {
  releases: "erasure.remains_releases",
  sessions: "erasure.remains_sessions",
  submissions: "erasure.remains_submissions",
  documents: "erasure.remains_documents",
  entries: "erasure.remains_entries",
  shards: "erasure.remains_shards",
  evidence: "erasure.remains_evidence",
  invites: "erasure.remains_invites",
  namesakes: "erasure.remains_namesakes",
  copies: "erasure.remains_copies",
};

const Lines = ({ title, lines }) =>
  lines.length > 0 &&
  html`<p><b>${title}</b></p><ul class="points">${lines.map((line) => html`<li>${line}</li>`)}</ul>`;

// Returns a sentence for each kind in a plan's `obstacles` or `remains`. A later version may know further kinds.
const described = (texts, kinds) =>
  Object.entries(kinds).map(([kind, names]) => {
    const values = { count: names.length, names: names.join(", ") };
    return Object.hasOwn(texts, kind) ? t(texts[kind], values) : `${kind}: ${values.names}`;
  });

const Returning = ({ plan }) =>
  plan.returning.length > 0 &&
  html`<p class="audience">${t("erasure.returning", { names: plan.returning.join(", ") })}</p>`;

function Remains({ plan }) {
  const always = [t("erasure.remains_backups"), t("erasure.remains_others"), t("erasure.remains_anonymous")];
  const submissions = plan.remains.submissions?.map((number) => `“${plan.subjects[number]}” (${number})`);
  const remains = { ...plan.remains, ...(submissions && { submissions }) };
  return html`<${Lines} title=${t("erasure.remains")} lines=${[...described(REMAINS, remains), ...always]} />`;
}

const bringIntoView = (element) => element?.scrollIntoView({ block: "nearest" });

function documentKey({ earlier, staying }, id) {
  if (earlier.includes(id)) return "erasure.deletes_earlier";
  return staying.includes(id) ? "erasure.deletes_version" : "erasure.deletes_document";
}

function Plan({ plan, onErased, onChanged, onClose }) {
  const [erase, { busy, error }] = useWrite(async (write) => {
    const confirmed = Object.keys({ ...plan.documents, ...plan.datasets });
    try {
      await onErased(await decide(write, "erasure", { person: plan.person, confirmed, seen: plan.seen }));
    } catch (refusal) {
      await onChanged(plan).catch(() => {}); // The first error says more.
      throw refusal;
    }
  });
  const obstacles = described(OBSTACLES, plan.obstacles);
  const datasets = Object.values(plan.datasets).join(", ");
  const deleted = [
    t("erasure.deletes_name"),
    ...(plan.submissions ? [t("erasure.deletes_submissions", { count: plan.submissions })] : []),
    ...(plan.answers ? [t("erasure.deletes_answers", { count: plan.answers })] : []),
    ...Object.entries(plan.documents).map(([id, name]) => t(documentKey(plan, id), { name })),
    ...plan.uploads.map((name) => t("erasure.deletes_upload", { name })),
    ...(datasets ? [t("erasure.deletes_datasets", { names: datasets })] : []),
  ];
  const buttons = html`
    <button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>
    <button disabled=${busy || obstacles.length > 0} onClick=${() => erase()}>${t("erasure.confirm")}</button>`;
  // A failure comes first, so that a long plan cannot hide that it has changed.
  return html`
    <${Dialog} title=${t("erasure.ask", plan)} buttons=${buttons} onClose=${onClose}>
      ${error && html`<div ref=${bringIntoView}><${Failure} error=${error} /></div>`}
      <${Lines} title=${t("erasure.waits")} lines=${obstacles} />
      <${Lines} title=${t("erasure.deletes")} lines=${deleted} />
      <${Returning} plan=${plan} /><${Remains} plan=${plan} />
    <//>`;
}

const Erased = ({ plan, onClose }) => html`
  <${Dialog}
    title=${t("erasure.done", plan)}
    buttons=${html`<button onClick=${onClose}>${t("common.close")}</button>`}
    onClose=${onClose}
  >
    <${Corrections} reply=${plan} /><${Returning} plan=${plan} /><${Remains} plan=${plan} />
  <//>`;

function note({ stage, removed, organizer, added_unix_s }) {
  if (stage === "begun") return t("erasure.unfinished");
  if (organizer) return t("erasure.organizer");
  return t(removed ? "erasure.removed" : "erasure.member", { time: dayAndTime(added_unix_s) });
}

function People({ people, busy, onChoose }) {
  const [shown, more] = useSome(people, PEOPLE_AT_ONCE);
  const button = (person) => html`
    <button class="quiet" disabled=${busy} onClick=${() => onChoose(person)}>${t("erasure.erase")}</button>`;
  return html`
    <ul>
      ${shown.map(
        (person) => html`
          <li class="entry" key=${person.person} aria-label=${person.name}>
            <p><b><bdi>${person.name}</bdi></b><span class="muted note">${note(person)}</span></p>
            ${!person.organizer && button(person)}
          </li>`,
      )}
    </ul>
    ${more}`;
}

function Lists({ people, ...choice }) {
  const [wanted, setWanted] = useState("");
  const waiting = people.filter(({ stage }) => stage);
  const found = people.filter(({ stage, name }) => !stage && name.toLowerCase().includes(wanted.trim().toLowerCase()));
  return html`
    <${Card} title=${t("erasure.requests")}>
      ${!waiting.length && html`<${Empty}>${t("erasure.no_requests")}<//>`}
      <${People} people=${waiting} ...${choice} />
    <//>
    <${Card} title=${t("erasure.others")}>
      <p class="muted">${t("erasure.others_help")}</p>
      ${
        (wanted || people.length > PEOPLE_AT_ONCE) &&
        html`<${Search} label=${t("people.find")} value=${wanted} onInput=${setWanted} />`
      }
      <${People} people=${found} ...${choice} />
    <//>`;
}

function View() {
  const [answer, reload] = useLoaded(() => organize("erasure"));
  const [plan, setPlan] = useState(null);
  const [erased, setErased] = useState(null);
  const planOf = ({ person }) => organize("erasure/plan", { person });
  const [choose, { busy, error }] = useAction(async (person) => setPlan(await planOf(person)));
  async function onChanged(shown) {
    const [changed] = await Promise.all([planOf(shown), reload()]);
    setPlan((open) => (open === shown ? changed : open)); // Its dialog may have been closed.
  }
  async function onErased(reply) {
    await reload();
    setPlan(null);
    setErased(reply);
  }
  return html`
    <${Failure} error=${error} />
    <${Asked} answer=${answer}>
      ${({ people }) => html`<${Lists} people=${people} busy=${busy} onChoose=${choose} />`}
    <//>
    ${plan && html`<${Plan} plan=${plan} onErased=${onErased} onChanged=${onChanged} onClose=${() => setPlan(null)} />`}
    ${erased && html`<${Erased} plan=${erased} onClose=${() => setErased(null)} />`}`;
}

async function attention() {
  const waiting = (await organize("erasure")).people.filter(({ stage }) => stage);
  return waiting.map(({ name, stage }) =>
    stage === "begun"
      ? { text: t("erasure.attention_unfinished", { name }), urgent: true }
      : { text: t("erasure.attention_request", { name }) },
  );
}

export default { route: "erasure", title: t("erasure.title"), help: t("erasure.help"), View, attention };
