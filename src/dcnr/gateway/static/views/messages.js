// The messages of a conversation on the chat page, and the field in which they are written.

import { CATALOG } from "../catalog.js";
import { AWAITED } from "../completion.js";
import { useDraft } from "../drafts.js";
import { Details, Failure, failure } from "../failures.js";
import { copy, Markdown } from "../markdown.js";
import { Quotes } from "../quotes.js";
import { isLearned } from "../sharing.js";
import { Sources, usePassages } from "../sources.js";
import { rich, t } from "../texts.js";
import { html, useEffect, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { documentDate } from "../words.js";
import { ratingText, submissionOf } from "./rated.js";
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
function Actions({ me, draft, message, busy, mayRetry, onRedo, onRate }) {
  const [better] = useDraft(me, draft, null);
  const correctable = message.rating === "bad" || better !== null;
  const isRatable = isLearned(message) && !isWrong(message);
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
      ${mayRetry && html`<button disabled=${busy} onClick=${() => onRedo()}>${t("answer.retry")}</button>`}
    </div>`;
}

// What a person can do besides rating: have quotes explained, submit an open question, or skip the community's answer.
function Alternatives({ me, message: { type, quotes, explanation }, question, busy, onRedo, onExplain }) {
  const button = (text, onClick) => html`<button class="quiet" disabled=${busy} onClick=${onClick}>${text}</button>`;
  const isOpen = quotes ? !quotes.some(({ chosen }) => chosen) : type === "declined";
  const buttons = [
    (quotes || isOpen) && !explanation && button(t("answer.explain"), onExplain),
    type === "correction" && button(t("answer.ask_model"), () => onRedo({ corrections: false })),
    isOpen && !me.nobody && html`<${SubmitQuestion} me=${me} question=${question} />`,
  ];
  return buttons.some(Boolean) && html`<div class="row verdicts note">${buttons}</div>`;
}

// Says whose words an answer has, unless they are the documents' or the person's own.
function Origin({ message }) {
  const { content, quotes, rating, correction } = message;
  const isGenerated = content && !quotes && isLearned(message) && rating !== "better";
  if (isGenerated) return html`<p class="origin note">${t("answer.generated")}</p>`;
  if (!correction) return null;
  const question = html`<q dir="auto">${correction.question}</q>`;
  return html`
    <p class="origin good note">
      ${rich("answer.of_community", { date: documentDate(correction.date), question })}
    </p>`;
}

// Says how the model's words relate to their passages, unless their citations do.
function basisOf({ type, passages, citations }) {
  if (!passages || ["declined", "correction"].includes(type)) return "";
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

// The text of an answer that a model or a person has written. An explanation lists no sources: quotes stand above it.
function Words({ message, isExplanation }) {
  const { content, reasoning, passages, quotation, writing } = message;
  const { sources, error } = usePassages(message);
  return html`
    <${Origin} message=${message} />
    ${
      reasoning &&
      html`
        <details class="reasoning muted">
          <summary>${t("answer.reasoning")}</summary><p dir="auto">${reasoning}</p>
        </details>`
    }
    ${
      content
        ? html`<${Markdown} text=${content} sources=${passages && (sources ?? [])} />`
        : writing && html`<p class="muted">${reasoning ? t("answer.thinking") : t("answer.waiting")}</p>`
    }
    <${Failure} error=${error} />
    <${Note} text=${content && basisOf(message)} />
    ${!isExplanation && html`<${Sources} sources=${sources} answer=${content} hasQuotes=${Boolean(quotation)} />`}`;
}

// What follows the text of an answer. `failed`: the error of a request that would have replaced it. `submissions`: the
// states of the conversation's ratings. `actions`: the other properties of `Actions` and `Alternatives`.
function Footer({ message, failed, submissions, ...actions }) {
  if (message.superseded) return html`<p class="muted">${t("answer.waiting_again")}</p>`;
  if (message.writing) return html`<${Note} text=${message.quotes && t("quote.choosing")} />`;
  return html`
    ${failed ? html`<${Failure} error=${failed} />` : html`<${Ending} message=${message} />`}
    <${Note} text=${failed && t("answer.kept")} />
    <${Alternatives} message=${message} ...${actions} />
    ${isWrong(message) && html`<p class="note wrong">${rich("check.wrong")}</p>`}
    <${Note} text=${CAVEATS.get(message.caveat)} />
    <${Note} text=${message.rating ? ratingText(message, submissions[submissionOf(message)]) : message.note} />
    <${Actions} message=${message} ...${actions} />`;
}

// `onRate` also gets whether it is about the explanation. `onRemoved`: as for `Quotes`. `footer`: the other properties
// of `Footer`.
export function Answer({ message, draft, failed, isLast, onRate, onRemoved, ...footer }) {
  const { quotes, explanation } = message;
  const rate = (isExplanation) => onRate && ((rating) => onRate(rating, isExplanation));
  return html`
    <div class="message assistant">
      ${
        quotes
          ? html`<${Quotes} me=${footer.me} message=${message} onRemoved=${onRemoved} />`
          : html`<${Words} message=${message} />`
      }
      <${Footer} ...${{ ...footer, message, failed }} draft="${draft}/text" mayRetry=${isLast} onRate=${rate(false)} />
      ${
        explanation &&
        html`
          <div class="explanation">
            <${Words} message=${explanation} isExplanation />
            <${Footer}
              ...${footer}
              message=${explanation}
              draft="${draft}/explanation"
              mayRetry=${!isWhole(explanation) || !explanation.content}
              onRedo=${footer.onExplain}
              onRate=${rate(true)}
            />
          </div>`
      }
    </div>`;
}
