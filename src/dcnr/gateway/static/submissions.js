// What the views of authors, reviewers and moderators share: a submission, lists of them, and the dialog for a reason.

import { useWrite } from "./actions.js";
import { Dialog, Goes } from "./dialogs.js";
import { useDraft } from "./drafts.js";
import { Failure, failure } from "./failures.js";
import { ask, usePolling } from "./live.js";
import { useNewest } from "./loading.js";
import { Search, useSome } from "./parts.js";
import { Example, publicNotice } from "./sharing.js";
import { Quotation } from "./sources.js";
import { t } from "./texts.js";
import { html, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { bytes, moment } from "./words.js";

export const STATUS = {
  waiting: ["", t("submission.waiting")],
  pending: ["starting", t("submission.pending")],
  approved: ["finished", t("submission.approved")],
  rejected: ["failed", t("submission.rejected")],
  removed: ["failed", t("submission.removed")],
  withdrawn: ["stopped", t("submission.withdrawn")],
  unanswered: ["starting", t("submission.unanswered")],
  outdated: ["failed", t("versions.status_outdated")],
  replaced: ["stopped", t("versions.status_replaced")],
};
const CHANGED = ["starting", t("versions.status_changed")];
const PRIVATE = ["failed", t("submission.private")];
const REASONS = [
  t("reason.wrong"),
  t("reason.unclear"),
  t("reason.off_topic"),
  t("reason.private"),
  t("reason.duplicate"),
];
const REASON_CHARACTERS = 470; // With the longest of `REASONS`, that is below the server's limit.
const PASSAGES_AT_ONCE = 10;
const TITLE_CHARACTERS = 100;
const FOLLOWED_MOST = 50; // As many ids as the gateway takes.

// Returns the tone and the text of a submission's status.
export function statusOf({ status, detail, unanswered, private: isPrivate }) {
  if (isPrivate && status === "rejected") return PRIVATE;
  if (detail === "changed") return CHANGED;
  return STATUS[unanswered ? "unanswered" : detail] ?? STATUS[status];
}

// Polls the present state of the last of these submissions, unless that is `paused`. Returns the known ones by id.
export function useStatuses(ids, paused) {
  const [known, follow] = useNewest();
  const query = encodeURIComponent(ids.slice(-FOLLOWED_MOST).join());
  const load = async () => (await (await ask(`api/v1/submissions/status?ids=${query}`)).json()).submissions;
  const unchanged = (old) => old;
  usePolling(() => query && !paused && follow(load().catch(() => unchanged)), [query, paused]);
  return known;
}

// Names a submission of a list by its file or its question, or by its number if its text is gone.
export function titleOf({ number, document, example }) {
  const title = document?.name ?? example?.prompt.at(-1).content;
  if (!title) return t("submission.numbered", { number });
  return title.length > TITLE_CHARACTERS ? `${title.slice(0, TITLE_CHARACTERS)}…` : title;
}

// Describes each version that a deletion takes along, for a confirmation.
export const versionsGoing = (versions = []) =>
  versions.map((version) =>
    t("submission.version", {
      name: version.name,
      author: version.author || t("moderation.producer"),
      time: moment(version.unix_s),
      status: statusOf(version)[1],
    }),
  );

// Names the corrections that a reply reports because their passages have changed.
export function Corrections({ reply }) {
  if (!reply?.corrections_total) return null;
  const reason = (status) => (status === "outdated" ? STATUS.outdated : CHANGED)[1];
  return html`
    <div class="audience" role="status">
      <b>${t("versions.corrections", { count: reply.corrections_total })}</b>
      ${reply.corrections.map(
        ({ number, status, question }) => html`
          <p><q dir="auto">${question || t("versions.correction_number", { number })}</q> – ${reason(status)}</p>`,
      )}
    </div>`;
}

const Addressing = ({ sentences }) => html`
  <div class="audience addressing" role="note">
    <b>${t("documents.addressing")}</b>
    ${sentences.map((text) => html`<q dir="auto">${text}</q>`)}
    <span>${t("documents.addressing_hint")}</span>
  </div>`;

// A document's passages as plain text. Lists only have the first one. The `linked` one is highlighted, and in view.
export function DocumentText({ document, linked }) {
  const { name, title, passages, addressing, count: total = passages.length } = document;
  const highlighted = useRef();
  useEffect(() => void highlighted.current?.scrollIntoView(), []);
  const [wanted, setWanted] = useState("");
  const found = passages.filter(({ heading, text }) =>
    `${heading} ${text}`.toLowerCase().includes(wanted.toLowerCase()),
  );
  const [shown, more] = useSome(found, PASSAGES_AT_ONCE, passages.indexOf(linked) + 1 + PASSAGES_AT_ONCE);
  const size = t(wanted ? "documents.passages_found" : "documents.passages", { count: total, found: found.length });
  return html`
    <div class="example">
      <p>
        <b><bdi>${title}</bdi></b>${" "}
        <span class="muted note"><bdi>${name}</bdi>, ${size}</span>
      </p>
      ${addressing?.length > 0 && html`<${Addressing} sentences=${addressing} />`}
      ${
        passages.length > PASSAGES_AT_ONCE &&
        html`<${Search} label=${t("documents.find")} value=${wanted} onInput=${setWanted} />`
      }
      ${shown.map(
        (passage) => html`
          <div class="said" aria-current=${passage === linked} ref=${passage === linked ? highlighted : null}>
            <b>${[passage.heading, passage.page && t("sources.page", passage)].filter(Boolean).join(" · ")}</b>
            <p dir="auto"><${Quotation} source=${passage} /></p>
          </div>`,
      )}
      ${more}
    </div>`;
}

export function Content({ one: { id, status, unanswered, document, example } }) {
  if (document) return html`<${DocumentText} key=${id} document=${document} />`;
  if (status === "withdrawn") return null;
  if (unanswered) return html`<${Example} example=${example && { prompt: example.prompt }} />`;
  return html`
    ${example?.public && example.chosen && html`<p class="audience">${publicNotice(example)}</p>`}
    <${Example} example=${example} />`;
}

// Holds what a list says after an action. It scrolls into view when it is `about` something new.
export function Notice({ about, children }) {
  const notice = useRef();
  useEffect(() => void (about && notice.current.scrollIntoView({ block: "center" })), [about]);
  return html`<div ref=${notice} class="column">${children}</div>`;
}

// An entry of a list. `actions`: buttons for its first row. `children` follow its content.
export const Submission = ({ one, actions, children }) => html`
  <article class="submission">
    <div class="row">
      ${one.status && html`<span class="state ${statusOf(one)[0]}">${statusOf(one)[1]}</span>`}
      <time class="muted note">${moment(one.unix_s)}</time>${actions}
    </div>
    ${one.private && one.status !== "withdrawn" && html`<p class="muted note">${t("submission.private_help")}</p>`}
    ${one.reasons?.map((reason) => html`<p><b>${t("reason.label")}</b> <bdi>${reason}</bdi></p>`)}
    <${Content} one=${one} />${children}
  </article>`;

// A list whose pages `fetchPage(last)` returns, given the last submission so far. It starts anew when `inputs` change,
// and follows the server if it is `polled`.
// Returns the first page with all submissions so far, the end of the list, and a function that loads those anew.
export function usePages(fetchPage, inputs, { polled = true } = {}) {
  const [{ list, error }, follow] = useNewest();
  // A timer or a running action may hold the returned function from an earlier render.
  const reload = useRef();
  async function pagesAfter(old, least) {
    const shown = old?.submissions ?? [];
    const page = await fetchPage(shown.at(-1));
    // The numbers of examples that wait at a standby change when an older one is withdrawn.
    const added = page.submissions.filter(({ id }) => !shown.some((submission) => submission.id === id));
    const grown = { ...page, ...old, more: page.more, submissions: [...shown, ...added] };
    return grown.more && added.length && grown.submissions.length < least ? pagesAfter(grown, least) : grown;
  }
  function load(old, least = 0, kept = old) {
    const outcome = pagesAfter(old, least).then(
      (grown) => ({ list: grown }),
      (error) => ({ list: kept, error }),
    );
    return follow(outcome);
  }
  reload.current = () => load(undefined, list?.submissions.length, list);
  // Polling also calls at once. That call is skipped, because it comes before this effect's first load has ended.
  const isLoaded = useRef(false);
  useEffect(() => {
    isLoaded.current = false;
    load().then(() => {
      isLoaded.current = true;
    });
  }, inputs);
  usePolling(() => polled && isLoaded.current && reload.current(), [polled]);
  const more = () => load(list);
  const end = html`
    ${!list && !error && html`<p class="empty">${t("common.loading")}</p>`}<${Failure} error=${error} />
    ${error && html`<button class="more" onClick=${reload.current}>${t("common.try_again")}</button>`}
    ${!error && list?.more && html`<button class="more" onClick=${more}>${t("common.show_more")}</button>`}`;
  return [list, end, () => reload.current()];
}

// Asks for the reason of an `action`, such as "Reject", on a `submission`, and runs `onReason(write, verdict)`. The
// verdict has the `reason`, and whether that is `private` information. The dialog stays open if `onReason` fails. With
// `goes`, a text for each thing that the action deletes, a tap on a reason only chooses it.
export function Reason({ me, submission, action, goes, onReason, onClose, children }) {
  const [typed, setTyped] = useDraft(me, `reason/${submission.id}`);
  const [marked, setMarked] = useState();
  const [submit, { busy, error }] = useWrite(async (write, chosen) => {
    const reason = [chosen, typed.trim()].filter(Boolean).join(": ");
    await onReason(write, { reason, private: chosen === t("reason.private") });
    setTyped();
    onClose();
  });
  const choice = (text) => html`
    <button
      class="quiet"
      disabled=${busy}
      aria-pressed=${goes && String(text === marked)}
      onClick=${() => (goes ? setMarked(text) : submit(text))}
    >
      ${text}
    </button>`;
  const buttons = error?.reply
    ? html`<button onClick=${onClose}>${t("common.close")}</button>`
    : html`
      <button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>
      <button disabled=${busy || !(marked || typed.trim())} onClick=${() => submit(marked)}>${action}</button>`;
  return html`
    <${Dialog} title=${t("reason.title", { action })} buttons=${buttons} onClose=${onClose}>
      <${Goes} texts=${goes ?? [titleOf(submission)]} />
      <p class="muted">${children} ${t("reason.audience")}</p>
      <div class="row verdicts">${REASONS.map(choice)}</div>
      <label class="field">
        ${t("reason.own")}
        <textarea
          rows="2"
          maxlength=${REASON_CHARACTERS}
          value=${typed}
          onInput=${(event) => setTyped(event.target.value)}
        />
      </label>
      <${Failure} error=${error} />
    <//>`;
}

// Says which datasets keep the text of a submission that was removed or withdrawn.
export const keptBy = ({ datasets = [] }) =>
  datasets.length ? ` ${t("submission.kept_by", { datasets: datasets.join(", ") })}` : "";

// Throws if a file is larger than the gateway accepts, which spares its upload.
export function checkSize({ name, size }, mostBytes) {
  if (size > mostBytes) throw failure("file_size", "", { name, size: bytes(size), most: bytes(mostBytes) });
}
