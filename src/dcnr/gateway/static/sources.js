// The passages of documents that an answer is based on. A source is a passage with its document, or null if that was
// removed.

import { send } from "./live.js";
import { Failure } from "./parts.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";
import { documentDate } from "./words.js";

const IDS_PER_REQUEST = 50;
// Sources by id. They are never stored, and loaded again in each view, so that a removal takes effect.
const known = new Map();
const wanted = new Set();
let loading = Promise.resolve();
addEventListener("hashchange", () => known.clear());

// Returns the ids of sources that have just arrived, which then need no request.
export function idsOf(sources) {
  for (const one of sources) known.set(one.id, one);
  return sources.map((one) => one.id);
}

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

// Returns the `sources` with these ids once they have arrived, or an `error`.
export function usePassages(ids = []) {
  const [{ error }, setOutcome] = useState({});
  const complete = ids.every((id) => known.has(id));
  useEffect(() => {
    if (complete) return;
    for (const id of ids) wanted.add(id);
    loading = loading.then(loadWanted).catch(() => {});
    loading.then(() =>
      setOutcome({
        error: ids.some((id) => !known.has(id)) && "the passages are not available now: reload the page later",
      }),
    );
  }, [String(ids), complete]);
  return complete ? { sources: ids.map((id) => known.get(id)) } : { error };
}

const placeOf = ({ title, name, heading, page }) =>
  [title || name, heading !== title && heading, page && `page ${page}`].filter(Boolean).join(" · ");

// The numbered list of an answer's sources, each of which opens its passage.
export const Sources = ({ sources, open = false }) =>
  sources?.length > 0 &&
  html`
    <ol class="sources" aria-label="Sources">
      ${sources.map((one, at) =>
        one
          ? html`
            <li key=${one.id}>
              <details open=${open}>
                <summary><b>[${at + 1}]</b> <bdi>${placeOf(one)}</bdi></summary>
                <p class="verbatim" dir="auto">${one.text}</p>
                <span class="muted note" dir="auto">${one.name}${one.date && ` · ${documentDate(one.date)}`}</span>
              </details>
            </li>`
          : html`<li class="muted"><b>[${at + 1}]</b> This passage was removed from the documents.</li>`,
      )}
    </ol>`;

export function Passages({ ids, open }) {
  const { sources, error } = usePassages(ids);
  return html`<${Sources} sources=${sources} open=${open} /><${Failure} error=${error} />`;
}

// The passage that a citation names.
export function Cited({ source, onClose }) {
  const dialog = useRef();
  useLayoutEffect(() => dialog.current.showModal(), []);
  return html`
    <dialog ref=${dialog} aria-label="Passage" onClose=${onClose}>
      <h2 dir="auto">${placeOf(source)}</h2>
      <p class="muted note">${source.name}</p>
      <p class="passage verbatim" dir="auto" tabindex="0">${source.text}</p>
      <div class="row end"><button class="quiet" onClick=${() => dialog.current.close()}>Close</button></div>
    </dialog>`;
}
