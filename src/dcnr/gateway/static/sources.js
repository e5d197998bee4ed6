// The passages of documents that an answer is based on. A source is a passage with its document, or null if that was
// removed. Its `spans` are its excerpt. Spans are pairs of a start and an end, in code points of its `text`.

import { Failure, failure } from "./failures.js";
import { send } from "./live.js";
import { t } from "./texts.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";
import { documentDate } from "./words.js";

export const CITATION = /(\[\d+(?:, ?\d+)*\])/;
// A quote in the text of an answer, with the label "Earlier" above it and its source below.
const QUOTED = /(?:\n\n\*[^\n*]+\*)?\n\n(?:>[^\n]*\n)+\n— (?=[^\n]*\[\d\])[^\n]*/g;
const IDS_PER_REQUEST = 50;
// Sources by id. They are never stored, and loaded again in each view, so that a removal takes effect.
const known = new Map();
const wanted = new Set();
let loading = Promise.resolve();
addEventListener("hashchange", () => known.clear());

// Returns what conversations and examples keep of sources that have just arrived, which then need no request.
export function referencesOf(sources) {
  for (const source of sources) known.set(source.id, source);
  return { passages: sources.map(({ id }) => id), excerpts: sources.map(({ spans, date }) => ({ spans, date })) };
}

export const withoutQuotes = (answer) => answer.replace(QUOTED, "");

export const citedNumbers = (text) =>
  text.split(CITATION).flatMap((piece, at) => (at % 2 ? piece.match(/\d+/g).map(Number) : []));

// Passages are loaded together, in few requests and one after the other, because a person's requests are limited.
async function loadWanted() {
  const missing = [...wanted].filter((id) => !known.has(id));
  wanted.clear();
  while (missing.length) {
    const ids = missing.splice(0, IDS_PER_REQUEST);
    const { sources, indexing } = await send(`api/v1/passages?ids=${encodeURIComponent(ids)}`);
    for (const [at, id] of ids.entries()) {
      if (sources[at] || !indexing) known.set(id, sources[at]); // While indexing, a missing one may still come.
    }
  }
}

// Returns the `sources` of an answer or example once they have arrived, or an `error`. Their `marks` are the spans that
// support the answer.
export function usePassages({ passages: ids = [], excerpts, citations = [] }) {
  const [{ error }, setOutcome] = useState({});
  const complete = ids.every((id) => known.has(id));
  useEffect(() => {
    if (complete) return;
    for (const id of ids) wanted.add(id);
    loading = loading.then(loadWanted).catch(() => {});
    loading.then(() =>
      setOutcome({
        error: ids.some((id) => !known.has(id)) && failure("no_passages"),
      }),
    );
  }, [String(ids), complete]);
  function sourceOf(id, at) {
    const source = known.get(id);
    if (!source) return null;
    // As in training, an excerpt without a span inside its passage is all of it.
    const spans = excerpts?.[at].spans.filter(([start, end]) => start < end && end <= [...source.text].length);
    const marks = citations.filter(({ number }) => number === at + 1).flatMap((one) => one.spans);
    return { ...source, spans, date: excerpts?.[at].date ?? source.date, marks };
  }
  return complete ? { sources: ids.map(sourceOf) } : { error };
}

const placeOf = ({ title, name, heading, page }) =>
  [title || name, heading !== title && heading, page && t("sources.page", { page })].filter(Boolean).join(" · ");

const Dated = ({ date }) => (date ? html`<time datetime=${date}>${documentDate(date)}</time>` : t("sources.undated"));

const covers = (spans, at) => spans.some(([start, end]) => start <= at && at < end);

// The excerpt of a source, or its `whole` passage. Neither has the `omitted` sentences, which address the assistant.
export function Quotation({ source: { text, spans, marks = [], omitted = [] }, whole }) {
  const isShown = (at) => !covers(omitted, at) && (whole || !spans?.length || covers(spans, at));
  const runs = [];
  for (const [at, character] of [...text].entries()) {
    let kind = covers(marks, at) ? "marked" : "plain";
    if (!isShown(at)) kind = "hidden";
    if (runs.at(-1)?.kind === kind) runs.at(-1).words += character;
    else runs.push({ kind, words: character });
  }
  return runs.map(({ kind, words }, at) => {
    if (kind === "hidden" && words.trim()) {
      // An item of a list keeps its indentation after a gap.
      const lineStart = at < runs.length - 1 ? words.match(/\n *$/)?.[0] : undefined;
      if (at === 0) return lineStart?.includes(" ") ? `…${lineStart}` : "… ";
      return words.includes("\n") && at < runs.length - 1 ? ` …${lineStart ?? "\n"}` : " … ";
    }
    return kind === "marked" ? html`<mark>${words}</mark>` : words;
  });
}

// An entry of a list of sources. Its heading opens the whole passage, in place of the excerpt.
export function Source({ source, number, open = false, quoted = true, children }) {
  const [whole, setWhole] = useState(open);
  const text = html`<p class="verbatim" dir="auto" tabindex="0"><${Quotation} source=${source} whole=${whole} /></p>`;
  return html`
    <li>
      <details open=${whole} onToggle=${({ target }) => setWhole(target.open)}>
        <summary>
          ${number && html`<b>[${number}] </b>`}<bdi>${placeOf(source)}</bdi> · <${Dated} date=${source.date} />
        </summary>
        ${whole && html`${text}<span class="muted note" dir="auto">${source.name}</span>`}
      </details>
      ${!whole && quoted && text}${children}
    </li>`;
}

// The numbered list of sources. Below the text of an `answer`, only those that it cites show their excerpts, or else
// the best one. None does if the answer `hasQuotes`.
export function Sources({ sources, answer, hasQuotes, open }) {
  if (!sources?.length) return null;
  const cited = citedNumbers(answer ?? "").filter((number) => number <= sources.length);
  function isQuoted(number) {
    if (hasQuotes || answer === undefined) return !hasQuotes;
    return cited.length ? cited.includes(number) : number === 1;
  }
  return html`
    <ol class="sources" aria-label=${t("sources.title")}>
      ${sources.map((one, at) =>
        one
          ? html`<${Source} key=${one.id} source=${one} number=${at + 1} open=${open} quoted=${isQuoted(at + 1)} />`
          : html`<li class="muted"><b>[${at + 1}]</b> ${t("sources.removed")}</li>`,
      )}
    </ol>`;
}

const includesOmitted = ({ spans, omitted = [] }) =>
  omitted.some(([from, to]) => !spans?.length || spans.some(([start, end]) => start < to && from < end));

// The passages of an example, with a warning if training would use more of them than is shown.
export function Passages({ example, hasQuotes }) {
  const { sources, error } = usePassages(example);
  return html`
    <${Sources} sources=${sources} hasQuotes=${hasQuotes} /><${Failure} error=${error} />
    ${sources?.filter(Boolean).some(includesOmitted) && html`<p class="audience">${t("sources.omitted")}</p>`}`;
}

// The quotes that follow the answer of an example, which only refers to them.
export function ExampleQuotes({ quotation: { passages } }) {
  const { sources = [] } = usePassages({ passages: passages.map(({ id }) => id) });
  const entry = (source, at) =>
    source
      ? html`<${Source} source=${{ ...source, spans: passages[at].spans }} />`
      : html`<li class="muted">${t("sources.removed")}</li>`;
  return html`<ul class="sources" aria-label=${t("example.quotes")}>${sources.map(entry)}</ul>`;
}

// The passage that a citation names, or the consecutive ones of a quote.
export function Cited({ sources, onClose }) {
  const dialog = useRef();
  const [first] = sources;
  useLayoutEffect(() => {
    dialog.current.showModal();
    dialog.current.querySelector("mark")?.scrollIntoView({ block: "nearest" });
  }, []);
  return html`
    <dialog ref=${dialog} aria-label=${t("sources.passage")} onClose=${onClose}>
      <h2 dir="auto">${placeOf(first)}</h2>
      <p class="muted note"><a href="#/documents/${first.id}">${first.name}</a> · <${Dated} date=${first.date} /></p>
      <p class="passage verbatim" dir="auto" tabindex="0">
        ${sources.map((source, at) => html`${at > 0 && "\n"}<${Quotation} source=${source} whole />`)}
      </p>
      <div class="row end">
        <button class="quiet" onClick=${() => dialog.current.close()}>${t("common.close")}</button>
      </div>
    </dialog>`;
}
