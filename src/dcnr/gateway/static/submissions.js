// What the views of authors, reviewers and moderators share: a submission, lists of them, and the dialog for a reason.

import { useDraft } from "./drafts.js";
import { Failure, failure } from "./failures.js";
import { useAction } from "./live.js";
import { Search, useSome } from "./parts.js";
import { Example, publicNotice } from "./sharing.js";
import { Quotation } from "./sources.js";
import { t } from "./texts.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";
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
const REASONS = [
  t("reason.wrong"),
  t("reason.unclear"),
  t("reason.off_topic"),
  t("reason.private"),
  t("reason.duplicate"),
];
const REASON_CHARACTERS = 470; // With the longest of `REASONS`, that is below the server's limit.
const PASSAGES_AT_ONCE = 10;

// Returns the tone and the text of a submission's status.
export function statusOf({ status, detail, unanswered }) {
  if (detail === "changed") return CHANGED;
  return STATUS[unanswered ? "unanswered" : detail] ?? STATUS[status];
}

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

// An entry of a list. `actions`: buttons for its first row. `children` follow its content.
export const Submission = ({ one, actions, children }) => html`
  <article class="submission">
    <div class="row">
      ${one.status && html`<span class="state ${statusOf(one)[0]}">${statusOf(one)[1]}</span>`}
      <time class="muted note">${moment(one.unix_s)}</time>${actions}
    </div>
    ${one.reasons?.map((reason) => html`<p><b>${t("reason.label")}</b> <bdi>${reason}</bdi></p>`)}
    <${Content} one=${one} />${children}
  </article>`;

// A list whose pages `fetchPage(last)` returns, given the last submission so far. It starts anew when `inputs` change.
// Returns the newest page with all submissions so far, the end of the list, and a function that replaces the
// submissions and loads more.
export function usePages(fetchPage, inputs) {
  const [{ list, error }, setState] = useState({});
  const newest = useRef(0);
  async function load(old) {
    const [request, shown] = [++newest.current, old?.submissions ?? []];
    const outcome = await fetchPage(shown.at(-1)).then(
      // The numbers of examples that wait at a standby change when an older one is withdrawn.
      (page) => ({
        list: {
          ...page,
          submissions: [...shown, ...page.submissions.filter(({ id }) => !shown.some((one) => one.id === id))],
        },
      }),
      (error) => ({ list: old, error }),
    );
    if (request === newest.current) setState(outcome);
  }
  useEffect(() => void load(), inputs);
  const end = html`
    ${!list && !error && html`<p class="empty">${t("common.loading")}</p>`}<${Failure} error=${error} />
    ${
      (error || list?.more) &&
      html`
        <button class="more" onClick=${() => load(list)}>
          ${error ? t("common.try_again") : t("common.show_more")}
        </button>`
    }`;
  return [
    list,
    end,
    (submissions, reload = true) =>
      reload ? load({ ...list, submissions }) : setState({ list: { ...list, submissions } }),
  ];
}

// Asks for the reason of an `action`, such as "Reject", on the submission `id`. It stays open if `onReason` fails.
export function Reason({ me, id, action, onReason, onClose, children }) {
  const dialog = useRef();
  const [typed, setTyped] = useDraft(me, `reason/${id}`);
  const [submit, { busy, error }] = useAction(async (chosen) => {
    await onReason([chosen, typed.trim()].filter(Boolean).join(": "));
    setTyped();
    onClose();
  });
  useLayoutEffect(() => dialog.current.showModal(), []);
  return html`
    <dialog ref=${dialog} aria-label=${action} onClose=${onClose}>
      <h2>${t("reason.title", { action })}</h2>
      <p class="muted">
        ${children} ${t("reason.audience")}
      </p>
      <div class="row verdicts">
        ${REASONS.map(
          (text) => html`<button class="quiet" disabled=${busy} onClick=${() => submit(text)}>${text}</button>`,
        )}
      </div>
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
      <div class="row end">
        <button class="quiet" onClick=${onClose}>${t("common.cancel")}</button>
        <button disabled=${busy || !typed.trim()} onClick=${() => submit()}>${action}</button>
      </div>
    </dialog>`;
}

// Says which datasets keep the text of a submission that was removed or withdrawn.
export const keptBy = ({ datasets = [] }) =>
  datasets.length ? ` ${t("submission.kept_by", { datasets: datasets.join(", ") })}` : "";

// Throws if a file is larger than the gateway accepts, which spares its upload.
export function checkSize({ name, size }, mostBytes) {
  if (size > mostBytes) throw failure("file_size", "", { name, size: bytes(size), most: bytes(mostBytes) });
}
