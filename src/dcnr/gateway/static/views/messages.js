// The messages of a conversation on the chat page, and the field in which they are written.
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/htm-preact.js";
import { Markdown, copy } from "../markdown.js";
import { Failure, Untrusted } from "../parts.js";

const RATINGS = { good: "Good", bad: "Bad", better: "Write a better one" };
const touch = matchMedia("(pointer: coarse)");

// A text field that grows with its text. Enter submits, except on a touch screen.
export function Composer({ label, initial = "", action, onSubmit, onCancel, cancel, disabled, onText }) {
  const [text, setText] = useState(initial);
  useLayoutEffect(() => void onText?.(text), [text]);
  const field = useRef();
  useLayoutEffect(() => {
    field.current.style.height = "auto";
    field.current.style.height = `${field.current.scrollHeight + 2}px`;
  }, [text]);
  useEffect(() => void (touch.matches || field.current.focus()), []);
  function submit(event) {
    event.preventDefault();
    if (!text.trim() || disabled) return;
    onSubmit(text.trim());
    setText("");
  }
  const enter = (event) => event.key === "Enter" && !event.shiftKey && !event.isComposing && !touch.matches && submit(event);
  return html`
    <form class="composer" onSubmit=${submit}>
      <textarea ref=${field} rows="1" dir="auto" aria-label=${label} placeholder=${label} value=${text} onInput=${(event) => setText(event.target.value)} onKeyDown=${enter} />
      ${onCancel && html`<button type="button" class="quiet" onClick=${() => onCancel(text)}>${cancel}</button>`}
      ${!disabled && html`<button>${action}</button>`}
    </form>`;
}

export function Question({ message, busy, onEdit }) {
  const [editing, setEditing] = useState(false);
  if (editing) return html`<${Composer} label="Edit the message" initial=${message.content} action="Send again" cancel="Cancel" onCancel=${(text) => (text === message.content || confirm("Discard your changes?")) && setEditing(false)} onSubmit=${(text) => (setEditing(false), onEdit(text))} />`;
  return html`
    <div class="message user">
      <p dir="auto">${message.content}</p>
      <div class="actions"><button disabled=${busy} onClick=${() => setEditing(true)}>Edit</button></div>
    </div>`;
}

export const Answer = ({ message, busy, onRetry, onRate }) => html`
  <div class="message assistant">
    ${message.reasoning && html`<details class="reasoning muted"><summary>Reasoning</summary><p dir="auto">${message.reasoning}</p></details>`}
    ${message.content ? html`<${Markdown} text=${message.content} />` : message.writing && html`<p class="muted">${message.reasoning ? "Thinking…" : "Waiting for the answer…"}</p>`}
    <${Failure} error=${message.error} />
    ${message.untrusted && html`<${Untrusted} />`}
    ${message.note && html`<p class="muted note">${message.note}</p>`}
    ${!message.writing && html`
      <div class="actions">
        ${onRate && message.content.trim() && Object.entries(RATINGS).map(([rating, text]) => html`
          <button disabled=${busy || (message.rating && (message.rating !== "bad" || rating !== "better"))} aria-pressed=${String(message.rating === rating)} onClick=${() => onRate(rating)}>${text}</button>`)}
        ${message.content && html`<button onClick=${({ target }) => copy(message.content, target)}>Copy</button>`}
        ${onRetry && html`<button disabled=${busy} onClick=${onRetry}>Retry</button>`}
      </div>`}
  </div>`;
