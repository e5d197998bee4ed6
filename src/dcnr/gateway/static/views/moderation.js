// All submissions, for producers and organizers: search, removal, reopening, and the log of who did what.

import { Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { Card, Empty } from "../parts.js";
import { Corrections, keptBy, Reason, STATUS, Submission, usePages } from "../submissions.js";
import { rich, t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";
import { Unanswered } from "./unanswered.js";

// The actions that need a reason: their label, and what they do.
const REMOVALS = {
  remove: [t("documents.remove"), t("moderation.remove_help")],
  delete: [t("moderation.delete"), t("moderation.delete_help")],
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
  addressing: "moderation.addressing",
  rebind: "moderation.rebound",
};

// It is not repeated, so that a standby says at once why it cannot moderate.
const post = async (path, body) => (await ask(`api/v1/${path}`, { body })).json();

// Returns the next page that has a match, if any: one request only scans so many texts.
async function search(filter, before = 0) {
  const page = await post("moderation/search", { ...filter, before });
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

// The list is loaded anew when `changes` is another value.
export function Moderation({ me, changes }) {
  const [filter, setFilter] = useState({});
  const [list, end, keep] = usePages((last) => search(filter, last?.number), [filter, changes]);
  const [removal, setRemoval] = useState(null);
  async function moderate(one, action, reason) {
    const reply = await post("moderation", { submission: one.id, action, reason });
    keep(
      list.submissions.map((each) => (each.id === one.id ? { ...reply.submission, reply } : each)),
      false,
    );
  }
  const [reopen, { error }] = useAction((one) => moderate(one, "reopen"));
  function actions(one) {
    const offered = (action) =>
      html`<button class="quiet" onClick=${() => setRemoval({ one, action })}>${REMOVALS[action][0]}</button>`;
    const isStanding = ["pending", "approved"].includes(one.status) || one.detail === "outdated";
    // Reopening a member's version of a document brings the previous one back.
    const isReviewedDocument = isInUse(one) && one.history.some(({ action }) => action === "approve");
    const mayReopen = isReviewedDocument || (["rejected", "removed"].includes(one.status) && !one.detail);
    return html`
      ${mayReopen && html`<button class="quiet" onClick=${() => reopen(one)}>${t("moderation.reopen")}</button>`}
      ${isStanding && !one.document && offered("remove")}
      ${one.status !== "withdrawn" && offered("delete")}`;
  }
  return html`
    <${Unanswered} />
    <${Card} title=${t("moderation.title")}>
      <${Filters} onFilter=${setFilter} />
      <${Failure} error=${error} />
      ${list?.submissions.length === 0 && html`<${Empty}>${t("moderation.none")}<//>`}
      ${list?.submissions.map(
        (one) => html`
          <${Submission} key=${one.id} one=${one} actions=${actions(one)}>
            <${History} one=${one} /><p role="status">${one.reply && keptBy(one.reply)}</p>
            <${Corrections} reply=${one.reply} />
          <//>`,
      )}
      ${end}
      ${
        removal &&
        html`
          <${Reason}
            me=${me}
            id=${removal.one.id}
            action=${REMOVALS[removal.action][0]}
            onReason=${(reason) => moderate(removal.one, removal.action, reason)}
            onClose=${() => setRemoval(null)}
          >
            ${isInUse(removal.one) ? t("library.remove_help") : REMOVALS[removal.action][1]}
          <//>`
      }
    <//>`;
}
