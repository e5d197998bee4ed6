// Review of other people's submissions, one at a time and with the keyboard, and the answers that were rated bad.

import { useWrite } from "../actions.js";
import { DocumentChanges, PassageChanges } from "../comparison.js";
import { useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { send, useAction } from "../live.js";
import { reportWaiting } from "../navigation.js";
import { Card, Empty } from "../parts.js";
import { Correction, thanks } from "../sharing.js";
import { Passages } from "../sources.js";
import { Waits } from "../standbys.js";
import { Content, Corrections, Reason, Submission, statusOf, titleOf, usePages, useStatuses } from "../submissions.js";
import { t } from "../texts.js";
import { html, useEffect, useLayoutEffect, useState } from "../vendor/htm-preact.js";
import { moment, number } from "../words.js";

const UNDOABLE = 5;
const UNDOABLE_STATUSES = ["pending", "approved", "rejected"];

export const Review = ({ me }) =>
  me.waits_for
    ? html`<${Waits} me=${me} what=${t("waits.review")} />`
    : html`<${Queue} me=${me} /><${ToCorrect} me=${me} />`;

function questionOf({ document, example, replaces, changes }) {
  if (replaces) return t("versions.review_document");
  if (changes) return t("versions.review_correction");
  if (document) return t("review.document");
  if (example?.public && example.chosen) return t("review.public");
  if (example?.chosen) return t("review.good");
  return t("review.bad");
}

// A correction whose passages have changed. Its answer comes first, so that a phone shows it together with the change.
function Rebound({ shown }) {
  const { prompt, chosen, quotation, public: isPublic } = shown.example;
  return html`
    <${Content} one=${{ example: { prompt, chosen, quotation, public: isPublic } }} />
    <${PassageChanges} changes=${shown.changes} /><${Passages} example=${shown.example} />`;
}

function whyEmpty(queue, approvals) {
  if (!queue) return t("common.loading");
  if (!approvals && !queue.waiting) return t("review.not_needed");
  return queue.waiting ? t("review.skipped", { count: queue.waiting }) : t("review.none");
}

// Runs an action when its key is pressed outside of fields and dialogs. `verdicts`: label and action by key.
function useShortcuts(verdicts) {
  useLayoutEffect(() => {
    function press({ key, repeat, ctrlKey, metaKey, altKey, target }) {
      if (repeat || ctrlKey || metaKey || altKey || target.matches("input") || document.querySelector("dialog")) return;
      if (!Object.hasOwn(verdicts, key.toLowerCase())) return;
      const [, action] = verdicts[key.toLowerCase()];
      action();
    }
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  });
}

const Verdicts = ({ verdicts, busy }) => html`
  <div class="row verdicts pinned">
    ${Object.entries(verdicts).map(
      ([key, [text, action]]) => html`
        <button
          class=${key === "a" ? "" : "quiet"}
          aria-disabled=${String(busy)}
          aria-keyshortcuts=${key}
          onClick=${action}
        >
          ${text} <kbd aria-hidden="true">${key.toUpperCase()}</kbd>
        </button>`,
    )}
  </div>`;

function verdictOf(approve, isDocument) {
  if (approve) return isDocument ? t("review.approved_document") : t("review.approved_example");
  return isDocument ? t("review.rejected_document") : t("review.rejected_example");
}

// The person's last reviews. The browser keeps no text of these submissions, because their authors may withdraw it.
function Recent({ recent, busy, onUndo }) {
  const ids = recent.map(({ id }) => id);
  const present = useStatuses(ids, busy);
  const row = ({ id, approve, reason, isDocument, unixS }, submission) => html`
    <div key=${id} class="row spread recent">
      <div class="said">
        <p dir="auto">${submission.title || t("submission.numbered", submission)}</p>
        <span class="muted note">
          ${verdictOf(submission.approve, isDocument)}${submission.approve === approve && reason && `: ${reason}`}${" "}
          <time>${moment(unixS)}</time> · ${t("review.now", { status: statusOf(submission)[1] })}
        </span>
      </div>
      ${
        UNDOABLE_STATUSES.includes(submission.status) &&
        !submission.private &&
        html`
          <button class="quiet" aria-disabled=${String(busy)} onClick=${() => onUndo(id, submission.seen)}>
            ${t("review.undo")}
          </button>`
      }
    </div>`;
  // The server leaves out a review that no longer counts, as after a reopening.
  const rows = recent.filter(({ id }) => present[id]).map((review) => row(review, present[review.id]));
  return rows.length > 0 && html`<${Card} title=${t("review.recent")}>${rows}<//>`;
}

// Says what has happened to the last review, unless it has simply counted.
function Outcome({ review: { title, error, isRedundant } = {} }) {
  if (!error && !isRedundant) return null;
  return html`
    <div class="audience outcome">
      <q dir="auto">${title}</q>
      ${error ? html`<${Failure} error=${error} />` : html`<p role="status">${t("review.redundant")}</p>`}
    </div>`;
}

function Queue({ me }) {
  const [queue, setQueue] = useState(null);
  const [rejecting, setRejecting] = useState(false);
  const [lastReview, setLastReview] = useState();
  const [recent, setRecent] = useDraft(me, "reviews", []);
  const shown = queue?.next;
  const following = { after: shown?.number ?? 0, documents: true };
  function show(reply, review) {
    setRejecting(false);
    setLastReview(review);
    setQueue(reply);
    reportWaiting(reply.waiting);
    scrollTo(0, 0);
  }
  async function judge(write, verdict) {
    const title = titleOf(shown);
    try {
      const reply = await write("api/v1/review", { submission: shown.id, seen: shown.seen, ...verdict, ...following });
      const hasCounted = reply.outcome === "done" || reply.reviewed;
      show(reply, { title, isRedundant: !hasCounted });
      if (!hasCounted) return;
      const review = { id: shown.id, ...verdict, isDocument: Boolean(shown.document), unixS: Date.now() / 1000 };
      setRecent([review, ...recent.filter(({ id }) => id !== shown.id)].slice(0, UNDOABLE));
    } catch (error) {
      if (!error.reply) throw error;
      show(error.reply, { title, error });
    }
  }
  async function undo(write, submission, seen) {
    const reply = await write("api/v1/review/undo", { submission, seen });
    // Without a review of its own to return to, the queue stays where it is.
    show(reply.next ? reply : { ...reply, next: shown });
    setRecent(recent.filter(({ id }) => id !== submission));
  }
  const skip = async (write) => show(await write("api/v1/review", following));
  const [act, { busy, error }] = useWrite((write, work, ...given) => work(write, ...given));
  const onUndo = (id, seen) => act(undo, id, seen);
  const [open, opening] = useAction(async () => show(await send("api/v1/review", following)));
  // Label and action by key.
  const verdicts = {
    a: [t("review.approve"), () => act(judge, { approve: true })],
    r: [t("review.reject"), () => busy || setRejecting(true)],
    s: [t("review.skip"), () => act(skip)],
  };
  useEffect(() => void open(), []);
  useShortcuts(shown ? verdicts : {});
  const needed = queue?.approvals ?? me.approvals;
  return html`
    <${Card}
      title=${t("view.review")}
      aside=${queue && html`<span class="muted" role="status">${t("review.waiting", { count: queue.waiting })}</span>`}
    >
      <${Corrections} reply=${queue} />
      <${Outcome} review=${lastReview} />
      ${
        shown
          ? html`
            <p class="muted">${questionOf(shown)} ${t("review.needs", { count: needed })}</p>
            ${
              shown.replaces &&
              html`<${DocumentChanges} key=${shown.replaces} replaces=${shown.replaces} document=${shown.document} />`
            }
            ${shown.changes && shown.example ? html`<${Rebound} shown=${shown} />` : html`<${Content} one=${shown} />`}
            <${Verdicts} verdicts=${verdicts} busy=${busy} />`
          : html`
            <${Empty}>${!error && !opening.error && whyEmpty(queue, needed)}<//>
            ${
              queue &&
              (needed > 0 || queue.waiting > 0) &&
              html`<button class="quiet start" onClick=${() => act(skip)}>${t("review.again")}</button>`
            }`
      }
      <${Failure} error=${error || opening.error} />
      ${
        rejecting &&
        shown &&
        html`
          <${Reason}
            me=${me}
            submission=${shown}
            action=${t("review.reject")}
            onReason=${(write, verdict) => judge(write, { approve: false, ...verdict })}
            onClose=${() => setRejecting(false)}
          >
            ${t("reason.private_help")}
          <//>`
      }
    <//>
    ${recent.length > 0 && html`<${Recent} recent=${recent} busy=${busy} onUndo=${onUndo} />`}`;
}

function ToCorrect({ me }) {
  const [list, end, reload] = usePages((last) => send(`api/v1/corrections?before=${last?.number ?? 0}`), []);
  const [editing, setEditing] = useState(null);
  const [said, setSaid] = useState("");
  function close(reply) {
    if (reply) {
      setSaid(thanks(reply));
      reload();
    }
    setEditing(null);
  }
  return html`
    <${Card} title="${t("review.to_correct")}${list?.total ? ` (${number(list.total)})` : ""}">
      <p role="status">${said}</p>
      ${list?.total === 0 && html`<${Empty}>${t("review.none_to_correct")}<//>`}
      ${list?.submissions.map(
        (one) => html`
          <${Submission}
            key=${one.id}
            one=${one}
            actions=${
              one.example &&
              html`<button class="quiet" onClick=${() => setEditing(one)}>${t("review.correct")}</button>`
            }
          />`,
      )}
      ${end}
      ${
        editing &&
        html`
          <${Correction}
            me=${me}
            draft="correct/${editing.id}"
            example=${{ ...editing.example, corrects: editing.id }}
            mayBePublic=${editing.example.public}
            onClose=${close}
          />`
      }
    <//>`;
}
