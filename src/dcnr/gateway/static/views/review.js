// Review of other people's submissions, one at a time and with the keyboard, and the answers that were rated bad.

import { useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { send, useAction } from "../live.js";
import { reportWaiting } from "../navigation.js";
import { Card, Empty } from "../parts.js";
import { Correction, thanks } from "../sharing.js";
import { Waits } from "../standbys.js";
import { Content, Reason, Submission, usePages } from "../submissions.js";
import { html, useEffect, useLayoutEffect, useState } from "../vendor/htm-preact.js";
import { count, moment, number } from "../words.js";

const UNDOABLE = 5;

export const Review = ({ me }) =>
  me.waits_for ? html`<${Waits} me=${me} what="Review" />` : html`<${Queue} me=${me} /><${ToCorrect} me=${me} />`;

function questionOf({ document, example }) {
  if (document) return "Should answers draw on this document? Every member can then read it.";
  if (example?.public && example.chosen) return "Should everybody get the good answer, and the model learn it?";
  if (example?.chosen) return "Should the model learn the good answer, and any earlier ones?";
  return "Do you agree that this answer is bad?";
}

function whyEmpty(queue, approvals) {
  if (!queue) return "Loading…";
  if (!approvals) return "Examples need no review here.";
  return queue.waiting ? `You have skipped ${number(queue.waiting)}.` : "Nothing waits for your review.";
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

const Recent = ({ recent, busy, onUndo }) => html`
  <${Card} title="Your last reviews">
    ${recent.map(
      ({ id, approve, reason, isDocument, unixS }) => html`
        <p key=${id} class="row spread">
          <span>
            ${approve ? "Approved" : "Rejected"} ${isDocument ? "a document" : "an example"}
            ${reason && `: ${reason}`} <time class="muted note">${moment(unixS)}</time>
          </span>
          <button class="quiet" aria-disabled=${String(busy)} onClick=${() => onUndo(id)}>Undo</button>
        </p>`,
    )}
  <//>`;

function Queue({ me }) {
  const [queue, setQueue] = useState(null);
  const [rejecting, setRejecting] = useState(false);
  // The browser keeps no text of these submissions, because their authors may withdraw it.
  const [recent, setRecent] = useDraft(me, "reviews", []);
  const shown = queue?.next;
  const show = (next) => {
    setRejecting(false);
    setQueue(next);
    reportWaiting(next.waiting);
    scrollTo(0, 0);
  };
  async function judge(verdict) {
    show(
      await send("api/v1/review", {
        ...(verdict && { submission: shown.id, ...verdict }),
        after: shown?.number ?? 0,
        documents: true,
      }),
    );
    if (verdict)
      setRecent(
        [
          { id: shown.id, ...verdict, isDocument: Boolean(shown.document), unixS: Date.now() / 1000 },
          ...recent.filter(({ id }) => id !== shown.id),
        ].slice(0, UNDOABLE),
      );
  }
  async function undo(submission) {
    show(await send("api/v1/review/undo", { submission }));
    setRecent(recent.filter(({ id }) => id !== submission));
  }
  const [act, { busy, error }] = useAction((work, ...given) => work(...given));
  // Label and action by key.
  const verdicts = {
    a: ["Approve", () => act(judge, { approve: true })],
    r: ["Reject", () => busy || setRejecting(true)],
    s: ["Skip", () => act(judge)],
  };
  useEffect(() => void act(judge), []);
  useShortcuts(shown ? verdicts : {});
  const needed = queue?.approvals ?? me.approvals;
  return html`
    <${Card}
      title="Review"
      aside=${queue && html`<span class="muted" role="status">${number(queue.waiting)} waiting</span>`}
    >
      ${
        shown
          ? html`
            <p class="muted">${questionOf(shown)} It needs ${count(needed, "approval")}.</p>
            <${Content} one=${shown} />
            <${Verdicts} verdicts=${verdicts} busy=${busy} />`
          : html`
            <${Empty}>${whyEmpty(queue, needed)}<//>
            ${queue && needed > 0 && html`<button class="quiet start" onClick=${() => act(judge)}>Look again</button>`}`
      }
      <${Failure} error=${error} />
      ${
        rejecting &&
        shown &&
        html`
          <${Reason}
            me=${me}
            id=${shown.id}
            action="Reject"
            onReason=${(reason) => judge({ approve: false, reason })}
            onClose=${() => setRejecting(false)}
          />`
      }
    <//>
    ${recent.length > 0 && html`<${Recent} recent=${recent} busy=${busy} onUndo=${(id) => act(undo, id)} />`}`;
}

function ToCorrect({ me }) {
  const [list, end, keep] = usePages((last) => send(`api/v1/corrections?before=${last?.number ?? 0}`), []);
  const [editing, setEditing] = useState(null);
  const [said, setSaid] = useState("");
  function close(reply) {
    if (reply) {
      setSaid(thanks(reply));
      keep(list.submissions.filter((one) => one !== editing));
    }
    setEditing(null);
  }
  return html`
    <${Card} title="Answers to correct${list?.total ? ` (${number(list.total)})` : ""}">
      <p role="status">${said}</p>
      ${list?.total === 0 && html`<${Empty}>No answer that was rated Bad waits for a better one.<//>`}
      ${list?.submissions.map(
        (one) => html`
          <${Submission}
            key=${one.id}
            one=${one}
            actions=${one.example && html`<button class="quiet" onClick=${() => setEditing(one)}>Correct</button>`}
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
