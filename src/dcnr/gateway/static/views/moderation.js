// The producers' view of all submissions: search, removal, reopening, and the log of who did what.

import { Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { Card, Empty } from "../parts.js";
import { keptBy, Reason, STATUS, Submission, usePages } from "../submissions.js";
import { html, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";
import { Unanswered } from "./unanswered.js";

// The actions that need a reason: their label, and what they do.
const REMOVALS = {
  remove: ["Remove", "It is left out of new datasets, and can be reopened."],
  delete: ["Delete text", "This cannot be undone."],
};
const DONE = {
  add: "added",
  approve: "approved",
  reject: "rejected",
  undo: "review undone",
  remove: "removed",
  reopen: "reopened",
  delete: "deleted",
};

// It is not repeated, so that a standby says at once why it cannot moderate.
const post = async (path, body) => (await ask(`api/v1/${path}`, { body })).json();

// Returns the next page that has a match, if any: one request only scans so many texts.
async function search(filter, before = 0) {
  const page = await post("moderation/search", { ...filter, before });
  return page.submissions.length || !page.before ? { ...page, more: page.before > 0 } : search(filter, page.before);
}

const History = ({ one }) => html`
  <ol class="muted note" aria-label="Log">
    <li>Number ${one.number}, from <bdi>${one.author || "a producer"}</bdi></li>
    ${one.history.map(
      ({ action, by, via, unix_s, reason }) => html`
        <li>
          ${unix_s > 0 && `${moment(unix_s)}: `}${DONE[action] ?? action} by <bdi>${by || "a local producer"}</bdi>
          ${via && ` (${via})`}${reason && html`: <bdi>${reason}</bdi>`}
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
      <input name="text" type="search" aria-label="Search the texts" placeholder="Search the texts" />
      <button>Search</button>
      <select name="kind" aria-label="Kind">
        <option value="examples">Examples</option><option value="documents">Documents</option>
      </select>
      <select name="status" aria-label="Status">
        <option value="">Any status</option>
        ${Object.entries(STATUS).map(
          ([name, [, text]]) => name !== "waiting" && html`<option value=${name}>${text}</option>`,
        )}
      </select>
    </form>`;
}

export function Moderation({ me }) {
  const [filter, setFilter] = useState({});
  const [list, end, keep] = usePages((last) => search(filter, last?.number), [filter]);
  const [removal, setRemoval] = useState(null);
  async function moderate(one, action, reason) {
    const reply = await post("moderation", { submission: one.id, action, reason });
    keep(
      list.submissions.map((each) => (each.id === one.id ? { ...reply.submission, datasets: reply.datasets } : each)),
      false,
    );
  }
  const [reopen, { error }] = useAction((one) => moderate(one, "reopen"));
  function actions(one) {
    const offered = (action) =>
      html`<button class="quiet" onClick=${() => setRemoval({ one, action })}>${REMOVALS[action][0]}</button>`;
    return html`
      ${
        ["rejected", "removed"].includes(one.status) &&
        html`<button class="quiet" onClick=${() => reopen(one)}>Reopen</button>`
      }
      ${["pending", "approved"].includes(one.status) && !one.document && offered("remove")}
      ${one.status !== "withdrawn" && offered("delete")}`;
  }
  return html`
    <${Unanswered} />
    <${Card} title="Moderation">
      <${Filters} onFilter=${setFilter} />
      <${Failure} error=${error} />
      ${list?.submissions.length === 0 && html`<${Empty}>Nothing was found.<//>`}
      ${list?.submissions.map(
        (one) => html`
          <${Submission} key=${one.id} one=${one} actions=${actions(one)}>
            <${History} one=${one} /><p role="status">${keptBy(one)}</p>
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
            ${REMOVALS[removal.action][1]}
          <//>`
      }
    <//>`;
}
