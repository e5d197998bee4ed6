// An answer that consists of quotes. It has a `leadIn`, and `quotes` in the order in which they have appeared on the
// page. A quote has the gateway's fields. Once its document is removed, it only keeps its `passages`.

import { Cited, usePassages } from "./sources.js";
import { t } from "./texts.js";
import { html, useEffect, useState } from "./vendor/htm-preact.js";
import { documentDate } from "./words.js";

const ITEM = /^( *)(?:([•◦▪‣☐☑☒]|(?:[-–*+·]|\(?(?:\d{1,3}|[a-z])\)|(?:\d{1,3}\.)+|[a-z]\.)(?= )) ?)?/;
const CELL_SEPARATOR = " | ";

const sentencesOf = ({ passages }) => passages.flatMap(({ id, spans }) => spans.map((span) => `${id} ${span}`));
const overlap = (quote, other) => sentencesOf(quote).some((sentence) => sentencesOf(other).includes(sentence));

// Returns `answer` with these `quotes`. Its `content` has the form in which the gateway recognizes them in later turns.
export function withQuotes(answer, quotes) {
  const written = ({ text, label, date }, at) =>
    `${text.replace(/^/gm, "> ")}\n\n— ${label} ${date && `(${date}) `}[${at + 1}]`;
  return {
    ...answer,
    quotes,
    content: [answer.leadIn, ...quotes.filter(({ text }) => text).map(written)].join("\n\n"),
  };
}

// Returns the quotes that are `shown` already, and below them the others of the gateway's answer.
export function joined(shown, quotes) {
  const kept = shown.map((old) => quotes.find((quote) => overlap(old, quote)) ?? old);
  return [...new Set([...kept, ...quotes])];
}

// Returns a message without the text that it has quoted from the passages with the ids `removed`.
export function withoutRemoved(message, removed) {
  const left = ({ passages, ...rest }) => ({ passages, ...(!passages.some(({ id }) => removed.includes(id)) && rest) });
  return message.quotes ? withQuotes(message, message.quotes.map(left)) : message;
}

// One line of a quote. Its only markup is the mark: a Markdown parser would number items anew, and link addresses.
function Line({ line }) {
  const text = line.replace(/\\(.)|\*\*/g, (_, escaped) => escaped ?? "\n"); // Line feeds enclose the mark.
  const [start, indent, marker] = ITEM.exec(text);
  const cells = text.slice(start.length).split(CELL_SEPARATOR);
  let isMarked = false;
  const styled = (words) =>
    words.split("\n").map((piece, at) => {
      if (at > 0) isMarked = !isMarked;
      return isMarked && piece ? html`<mark>${piece}</mark>` : piece;
    });
  // A table's row breaks between its cells.
  const cell = (words, column) =>
    html`<span class="cell">${styled(column < cells.length - 1 ? `${words} |` : words)}</span>${" "}`;
  return html`
    <p class=${cells.length > 1 && "cells"} style=${{ "--indent": indent.length }}>
      ${marker && html`<span class="marker">${marker}${" "}</span>`}
      <span>${cells.length > 1 ? cells.map(cell) : styled(cells[0])}</span>
    </p>`;
}

// The tags of a quote stand on its border, so that they move nothing when they appear.
function Quote({ quote: { text, label, date, passages, chosen, relation }, onOpen }) {
  if (!text) return html`<p class="muted note">${t("sources.removed")}</p>`;
  return html`
    <figure class="quote ${chosen ? "chosen" : ""} ${relation}">
      <p class="tags">
        ${relation && html`<b>${relation === "earlier" ? t("quote.earlier") : t("quote.later")}</b>`}
        ${chosen && relation !== "earlier" && html`<span>${t("quote.chosen")}</span>`}
      </p>
      <blockquote dir="auto">${text.split(/\n+/).map((line) => html`<${Line} line=${line} />`)}</blockquote>
      <figcaption>
        <a href="#/documents/${passages[0].id}" onClick=${onOpen}><bdi>${label || t("sources.passage")}</bdi></a>
        ${date && html`<time datetime=${date}>${documentDate(date)}</time>`}
      </figcaption>
    </figure>`;
}

// Stored quotes only appear once the gateway has confirmed their passages, or cannot be asked. `onRemoved` gets the ids
// of those that are gone.
export function Quotes({ me, message: { type, leadIn, quotes, writing }, onRemoved }) {
  const ids = quotes.filter(({ text }) => text).flatMap(({ passages }) => passages.map(({ id }) => id));
  const { sources, error } = usePassages({ passages: ids });
  const [opened, setOpened] = useState(null);
  const removed = sources ? ids.filter((_, at) => !sources[at]) : [];
  useEffect(() => void (removed.length && onRemoved(removed)), [String(removed)]);
  const isConfirmed = sources ? !removed.length : writing || error || me.remembered;
  function entry(quote) {
    function open(event) {
      if (!sources) return;
      event.preventDefault();
      setOpened(quote.passages.map(({ id, spans }) => ({ ...sources[ids.indexOf(id)], marks: spans })));
    }
    return html`<${Quote} quote=${quote} onOpen=${open} />`;
  }
  return html`
    <div class="lead-in ${type === "declined" ? "unsure" : ""}"><p dir="auto">${leadIn}</p></div>
    <div class="quotes ${isConfirmed ? "" : "unconfirmed"}">${quotes.map(entry)}</div>
    ${opened && html`<${Cited} sources=${opened} onClose=${() => setOpened(null)} />`}`;
}
