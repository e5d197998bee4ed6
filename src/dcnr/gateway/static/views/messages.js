// The messages of a conversation on the chat page, and the field in which they are written.

import { CATALOG } from "../catalog.js";
import { AWAITED } from "../completion.js";
import { useDraft } from "../drafts.js";
import { Details, Failure, failure } from "../failures.js";
import { copy, Markdown } from "../markdown.js";
import { isGenerated } from "../sharing.js";
import { Sources, usePassages } from "../sources.js";
import { rich, t } from "../texts.js";
import { html, useEffect, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { documentDate } from "../words.js";
import { ratingText } from "./rated.js";
import { SubmitQuestion } from "./unanswered.js";

const ENDINGS = new Map([
  ["stopped", t("answer.stopped")],
  ["length", t("answer.cut")],
]);
const CAVEATS = new Map([
  ["indexing", t("answer.indexing")],
  ["no_room", t("answer.no_room")],
]);
// The notes, in all languages, with which version 0.6.0 has stored an answer that is not whole.
const OLD_ENDINGS = ["answer.stopped", "answer.cut", "answer.interrupted"].flatMap((key) =>
  Object.values(CATALOG[key]),
);

const touch = matchMedia("(pointer: coarse)");

// A text field that grows with its text. Enter submits, except on a touch screen.
export function Composer({ label, text, setText, action, onSubmit, onCancel, cancel, disabled }) {
  const field = useRef();
  useLayoutEffect(() => {
    field.current.style.height = "auto";
    field.current.style.height = `${field.current.scrollHeight + 2}px`;
  }, [text]);
  useEffect(() => void (touch.matches || field.current.focus()), []);
  function submit(event) {
    event.preventDefault();
    if (text.trim() && !disabled) onSubmit(text.trim());
  }
  const enter = (event) =>
    event.key === "Enter" && !event.shiftKey && !event.isComposing && !touch.matches && submit(event);
  return html`
    <form class="composer" onSubmit=${submit}>
      <textarea
        ref=${field}
        rows="1"
        dir="auto"
        aria-label=${label}
        placeholder=${label}
        value=${text}
        onInput=${(event) => setText(event.target.value)}
        onKeyDown=${enter}
      />
      ${onCancel && html`<button type="button" class="quiet" onClick=${onCancel}>${cancel}</button>`}
      ${!disabled && html`<button>${action}</button>`}
    </form>`;
}

// `draft`: the name under which an edit is kept.
export function Question({ me, draft, message, busy, onEdit }) {
  const [text, setText] = useDraft(me, draft, null);
  const cancel = () => (text === message.content || confirm(t("common.discard"))) && setText();
  if (text !== null)
    return html`
      <${Composer}
        label=${t("chat.edit_message")}
        text=${text}
        setText=${setText}
        action=${t("chat.send_again")}
        cancel=${t("common.cancel")}
        disabled=${busy}
        onCancel=${cancel}
        onSubmit=${onEdit}
      />`;
  return html`
    <div class="message user">
      <p dir="auto">${message.content}</p>
      <div class="actions">
        <button disabled=${busy} onClick=${() => setText(message.content)}>${t("chat.edit")}</button>
      </div>
    </div>`;
}

// Whether a stored answer of version 0.6.0 has failed its audit after it was shown.
const isWrong = (message) => message.check?.result === "wrong";
const isWhole = ({ ended, error, reason, note }) => !(ended || error || reason || OLD_ENDINGS.includes(note));

// The buttons below an answer. `draft`: the name under which a correction is kept.
function Actions({ me, draft, message, busy, isLast, onRedo, onRate }) {
  const [better] = useDraft(me, draft, null);
  const correctable = message.rating === "bad" || better !== null;
  const isRatable = isGenerated(message) && !isWrong(message);
  const ratings = {
    ...(isRatable && isWhole(message) && { good: t("answer.good") }),
    ...(isRatable && { bad: t("answer.bad") }),
    better: better === null ? t("answer.improve") : t("answer.continue"),
  };
  const copyAnswer = ({ target }) => copy(message.content, target);
  const rate = ([rating, text]) => html`
    <button
      disabled=${busy || (message.rating && !(rating === "better" && correctable))}
      aria-pressed=${String(message.rating === rating)}
      onClick=${() => onRate(rating)}
    >
      ${text}
    </button>`;
  return html`
    <div class="actions">
      ${onRate && message.content.trim() && Object.entries(ratings).map(rate)}
      ${message.content && html`<button onClick=${copyAnswer}>${t("common.copy")}</button>`}
      ${isLast && html`<button disabled=${busy} onClick=${() => onRedo()}>${t("answer.retry")}</button>`}
    </div>`;
}

const hasAlternatives = (message) => !isGenerated(message) || message.type === "guess";

// What a person can do about a declined answer, a guess or the community's answer.
function Alternatives({ me, message, question, busy, onRedo }) {
  const redo = (text, fields) =>
    html`<button class="quiet" disabled=${busy} onClick=${() => onRedo(fields)}>${text}</button>`;
  const corrected = message.type === "correction";
  return html`
    <div class="row verdicts note">
      ${message.type === "declined" && redo(t("answer.let_guess"), { guess: true })}
      ${corrected && redo(t("answer.ask_model"), { corrections: false })}
      ${!corrected && !me.nobody && html`<${SubmitQuestion} me=${me} question=${question} />`}
    </div>`;
}

function Origin({ type, correction }) {
  if (type === "guess") return html`<p class="origin note">${rich("answer.guess")}</p>`;
  if (!correction) return null;
  const question = html`<q dir="auto">${correction.question}</q>`;
  return html`
    <p class="origin good note">
      ${rich("answer.of_community", { date: documentDate(correction.date), question })}
    </p>`;
}

// Says how an answer relates to its passages, unless its citations or its origin do.
function basisOf({ type, passages, citations }) {
  if (!passages || ["guess", "correction"].includes(type)) return "";
  if (type === "declined") return passages.length ? t("answer.nearest") : "";
  if (!passages.length) return t("answer.no_passages");
  return citations?.length === 0 ? t("answer.unsupported") : "";
}

const Note = ({ text }) => (text ? html`<p class="muted note">${text}</p>` : null);

// Says why an answer is not whole. A connection or a machine that it has lacked may be back, so that is not claimed.
function Ending({ message: { content, reasoning, ended, error, reason, note } }) {
  if (ended) return html`<${Note} text=${ENDINGS.get(ended)} />`;
  if (AWAITED.includes(reason) || !(content || reasoning || error || reason || note))
    return html`<${Note} text=${t("answer.interrupted")} /><${Details} message=${error} />`;
  return html`<${Failure} error=${(error || reason) && failure(reason, error)} />`;
}

// `failed`: the error of a request that would have replaced the answer. `submission`: the state of its rating.
// `actions`: the other properties of `Actions` and `Alternatives`.
export function Answer({ message, failed, submission, ...actions }) {
  const { sources, error } = usePassages(message);
  const basis = message.content && basisOf(message);
  const awaited = message.reasoning ? t("answer.thinking") : t("answer.waiting");
  return html`
    <div class="message assistant">
      <${Origin} type=${message.type} correction=${message.correction} />
      ${
        message.reasoning &&
        html`
          <details class="reasoning muted">
            <summary>${t("answer.reasoning")}</summary><p dir="auto">${message.reasoning}</p>
          </details>`
      }
      ${
        message.content
          ? html`<${Markdown} text=${message.content} sources=${message.passages && (sources ?? [])} />`
          : message.writing && html`<p class="muted">${awaited}</p>`
      }
      ${!message.writing && !failed && html`<${Ending} message=${message} />`}
      <${Failure} error=${failed || error} />
      <${Note} text=${failed && t("answer.kept")} />
      ${message.superseded && html`<p class="muted">${t("answer.waiting_again")}</p>`}
      <${Note} text=${basis} />
      <${Sources} sources=${sources} answer=${message.content} />
      ${hasAlternatives(message) && html`<${Alternatives} message=${message} ...${actions} />`}
      ${isWrong(message) && html`<p class="note wrong">${rich("check.wrong")}</p>`}
      <${Note} text=${CAVEATS.get(message.caveat)} />
      <${Note} text=${message.rating ? ratingText(message, submission) : message.note} />
      ${!message.writing && html`<${Actions} message=${message} ...${actions} />`}
    </div>`;
}
