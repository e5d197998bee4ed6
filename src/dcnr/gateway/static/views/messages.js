// The messages of a conversation on the chat page, and the field in which they are written.

import { Untrusted } from "../checks.js";
import { useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { copy, Markdown } from "../markdown.js";
import { isGenerated } from "../sharing.js";
import { Sources, usePassages } from "../sources.js";
import { html, useEffect, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { documentDate } from "../words.js";
import { SubmitQuestion } from "./unanswered.js";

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
  const cancel = () => (text === message.content || confirm("Discard your changes?")) && setText();
  if (text !== null)
    return html`
      <${Composer}
        label="Edit the message"
        text=${text}
        setText=${setText}
        action="Send again"
        cancel="Cancel"
        disabled=${busy}
        onCancel=${cancel}
        onSubmit=${onEdit}
      />`;
  return html`
    <div class="message user">
      <p dir="auto">${message.content}</p>
      <div class="actions"><button disabled=${busy} onClick=${() => setText(message.content)}>Edit</button></div>
    </div>`;
}

// The buttons below an answer. `draft`: the name under which a correction is kept.
function Actions({ me, draft, message, busy, isLast, onRedo, onRate }) {
  const [better] = useDraft(me, draft, null);
  const correctable = message.rating === "bad" || better !== null;
  const isWrong = message.check?.result === "wrong"; // The model has not said that, and its note offers the retry.
  const ratings = {
    ...(isGenerated(message) && !isWrong && { good: "Good", bad: "Bad" }),
    better: better === null ? "Write a better one" : "Continue your answer",
  };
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
      ${message.content && html`<button onClick=${({ target }) => copy(message.content, target)}>Copy</button>`}
      ${isLast && !isWrong && html`<button disabled=${busy} onClick=${() => onRedo()}>Retry</button>`}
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
      ${message.type === "declined" && redo("Let the model guess", { guess: true })}
      ${corrected && redo("Ask the model instead", { corrections: false })}
      ${!corrected && !me.nobody && html`<${SubmitQuestion} question=${question} />`}
    </div>`;
}

function Origin({ type, correction }) {
  if (type === "guess") return html`<p class="origin note"><b>The model's own guess.</b> It may well be wrong.</p>`;
  if (!correction) return null;
  return html`
    <p class="origin good note">
      <b>The community's answer of ${documentDate(correction.date)}</b> to <q dir="auto">${correction.question}</q>
    </p>`;
}

// Says how an answer relates to its passages, unless its citations or its origin do.
function basisOf({ type, passages, citations }) {
  if (!passages || ["guess", "correction"].includes(type)) return "";
  if (type === "declined") return passages.length ? "The nearest passages:" : "";
  if (!passages.length) return "Nothing in the documents fits this question, so the answer is not based on them.";
  return citations?.length === 0 ? "No supporting words were found in the passages, so check this answer." : "";
}

// `actions`: the other properties of `Actions` and `Alternatives`.
export function Answer({ message, ...actions }) {
  const { sources, error } = usePassages(message);
  const basis = message.content && basisOf(message);
  const awaited = message.reasoning ? "Thinking…" : "Waiting for the answer…";
  const again = html`<button disabled=${actions.busy} onClick=${() => actions.onRedo()}>Answer again</button>`;
  return html`
    <div class="message assistant">
      <${Origin} type=${message.type} correction=${message.correction} />
      ${
        message.reasoning &&
        html`
          <details class="reasoning muted"><summary>Reasoning</summary><p dir="auto">${message.reasoning}</p></details>`
      }
      ${
        message.content
          ? html`<${Markdown} text=${message.content} sources=${message.passages && (sources ?? [])} />`
          : message.writing && html`<p class="muted">${awaited}</p>`
      }
      <${Failure} error=${message.error || error} />
      ${basis && html`<p class="muted note">${basis}</p>`}
      <${Sources} sources=${sources} answer=${message.content} />
      ${hasAlternatives(message) && html`<${Alternatives} message=${message} ...${actions} />`}
      ${message.untrusted && html`<${Untrusted} check=${message.check}>${again}<//>`}
      ${message.note && html`<p class="muted note">${message.note}</p>`}
      ${!message.writing && html`<${Actions} message=${message} ...${actions} />`}
    </div>`;
}
