// All submissions, for producers and organizers: search, removal, reopening, and the log of who did what.

import { useWrite } from "../actions.js";
import { Confirm } from "../dialogs.js";
import { Failure } from "../failures.js";
import { send } from "../live.js";
import { Card, Empty } from "../parts.js";
import {
  Corrections,
  keptBy,
  Notice,
  Reason,
  STATUS,
  Submission,
  titleOf,
  usePages,
  versionsGoing,
} from "../submissions.js";
import { rich, t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";
import { Unanswered } from "./unanswered.js";

// The label of each action, and the text that says that it is done.
const ACTIONS = {
  reopen: [t("moderation.reopen"), "moderation.reopen_done"],
  remove: [t("documents.remove"), "moderation.remove_done"],
  delete: [t("moderation.delete"), "moderation.delete_done"],
};
const DONE = {
  add: "moderation.added",
  approve: "moderation.approved",
  reject: "moderation.rejected",
  undo: "moderation.undone",
  remove: "moderation.removed",
  reopen: "moderation.reopened",
  delete: "moderation.deleted",
  date: "moderation.dated",
  restore: "history.restored_by",
  retire: "history.retired_by",
  addressing: "moderation.addressing",
  rebind: "moderation.rebound",
};

// Requests are not repeated, so that a standby says at once why it cannot moderate.
const ONCE = { once: true };

// Returns the next page that has a match, if any: one request only scans so many texts.
async function search(filter, before = 0) {
  const page = await send("api/v1/moderation/search", { ...filter, before }, ONCE);
  return page.submissions.length || !page.before ? { ...page, more: page.before > 0 } : search(filter, page.before);
}

const isInUse = ({ document, status }) => document && status === "approved";

const named = (name) => html`<bdi>${name || t("moderation.producer")}</bdi>`;

const History = ({ one }) => html`
  <ol class="muted note" aria-label=${t("moderation.log")}>
    <li>${rich("moderation.origin", { number: one.number, name: named(one.author) })}</li>
    ${one.history.map(
      ({ action, by, via, unix_s, reason }) => html`
        <li>
          ${unix_s > 0 && `${moment(unix_s)}: `}${DONE[action] ? rich(DONE[action], { name: named(by) }) : action}
          ${via && ` (${via === "page" ? t("moderation.via_page") : via})`}${reason && html`: <bdi>${reason}</bdi>`}
        </li>`,
    )}
  </ol>`;

function Filters({ onFilter }) {
  function find(event) {
    event.preventDefault();
    const { text, status, kind } = event.currentTarget.elements;
    onFilter({ text: text.value.trim(), status: status.value, documents: kind.value === "documents" });
  }
  return html`
    <form class="row filters" onSubmit=${find} onChange=${(event) => event.target.matches("select") && find(event)}>
      <input name="text" type="search" aria-label=${t("moderation.search")} placeholder=${t("moderation.search")} />
      <button>${t("common.search")}</button>
      <select name="kind" aria-label=${t("moderation.kind")}>
        <option value="examples">${t("view.examples")}</option>
        <option value="documents">${t("view.documents")}</option>
      </select>
      <select name="status" aria-label=${t("moderation.status")}>
        <option value="">${t("moderation.any_status")}</option>
        ${Object.entries(STATUS).map(
          ([name, [, text]]) => name !== "waiting" && html`<option value=${name}>${text}</option>`,
        )}
      </select>
    </form>`;
}

function actionsOn(submission) {
  const { status, detail, document, history } = submission;
  const isStanding = ["pending", "approved"].includes(status) || detail === "outdated";
  const isReviewedDocument = isInUse(submission) && history.some(({ action }) => action === "approve");
  const mayReopen = isReviewedDocument || (["rejected", "removed"].includes(status) && !detail);
  return [mayReopen && "reopen", isStanding && !document && "remove", status !== "withdrawn" && "delete"].filter(
    Boolean,
  );
}

// The dialog before an `action`, which names what that takes out of use or deletes.
function Question({ me, submission, action, onAnswer, onClose }) {
  const [label] = ACTIONS[action];
  const title = titleOf(submission);
  if (action === "reopen")
    return html`
      <${Confirm} title="${label}?" action=${label} goes=${[title]} onConfirm=${onAnswer} onClose=${onClose}>
        <p>${submission.private ? t("moderation.reopen_private") : t("moderation.reopen_document")}</p>
      <//>`;
  const deletion = isInUse(submission) ? t("library.remove_help") : t("moderation.delete_help");
  return html`
    <${Reason}
      me=${me}
      submission=${submission}
      action=${label}
      goes=${action === "delete" ? [title, ...versionsGoing(submission.removed_along)] : undefined}
      onReason=${onAnswer}
      onClose=${onClose}
    >
      ${action === "delete" ? deletion : t("moderation.remove_help")}
    <//>`;
}

// The list is loaded anew when `changes` is another value. `onChange` is called after each action.
export function Moderation({ me, changes, onChange }) {
  const [filter, setFilter] = useState({});
  // A search for a text reads too many texts to be repeated regularly.
  const [list, end, reload] = usePages((last) => search(filter, last?.number), [filter], { polled: !filter.text });
  const [asked, setAsked] = useState(null);
  const [done, setDone] = useState(null);
  const [actionCount, setActionCount] = useState(0);
  useEffect(() => void (list && reload()), [changes]);
  function changed() {
    setActionCount((count) => count + 1);
    onChange?.();
    return reload();
  }
  async function moderate(write, { submission, action }, verdict) {
    setDone(null);
    const request = { submission: submission.id, seen: submission.seen, action, ...verdict };
    const reply = await write("api/v1/moderation", request, ONCE).finally(changed);
    setDone({ reply, text: t(ACTIONS[action][1], { title: titleOf(submission) }) });
  }
  const [act, { error }] = useWrite(moderate);
  function button(submission, action) {
    const isHarmless = action === "reopen" && !isInUse(submission) && !submission.private;
    const start = () => (isHarmless ? act : setAsked)({ submission, action });
    return html`<button key=${action} class="quiet" onClick=${start}>${ACTIONS[action][0]}</button>`;
  }
  return html`
    <${Unanswered} changes=${actionCount} onChange=${changed} />
    <${Card} title=${t("moderation.title")}>
      <${Filters} onFilter=${setFilter} />
      <${Notice} about=${error ?? done}>
        <${Failure} error=${error} />
        <p role="status">${done && done.text + keptBy(done.reply)}</p><${Corrections} reply=${done?.reply} />
      <//>
      ${list?.submissions.length === 0 && html`<${Empty}>${t("moderation.none")}<//>`}
      ${list?.submissions.map(
        (submission) => html`
          <${Submission}
            key=${submission.id}
            one=${submission}
            actions=${actionsOn(submission).map((action) => button(submission, action))}
          >
            <${History} one=${submission} />
          <//>`,
      )}
      ${end}
      ${
        asked &&
        html`
          <${Question}
            me=${me}
            ...${asked}
            onAnswer=${(write, verdict) => moderate(write, asked, verdict)}
            onClose=${() => setAsked(null)}
          />`
      }
    <//>`;
}
