// Lets whoever corrects an answer search for the right passage, and attach it. An attachment is the `id` of a passage
// with its `excerpt`.

import { Failure } from "./failures.js";
import { send, useAction } from "./live.js";
import { citedNumbers, referencesOf, Source, usePassages } from "./sources.js";
import { t } from "./texts.js";
import { html, useState } from "./vendor/htm-preact.js";

const EXAMPLE_PASSAGES = 8; // The gateway's limit.
const RESULTS = 5;
const LABEL = t("attach.find");

// Returns `example` with the `attached` passages, which its good answer then cites. The others keep their numbers, but
// in a full list the last ones give way.
export function withAttached(example, attached) {
  if (!attached.length) return example;
  const entries = (example.passages ?? []).map((id, at) => ({ id, excerpt: example.excerpts?.[at] }));
  let { chosen } = example;
  for (const one of attached.slice(-EXAMPLE_PASSAGES)) {
    let at = entries.findIndex(({ id }) => id === one.id);
    if (at < 0) at = entries.length;
    if (at === EXAMPLE_PASSAGES) at = entries.findLastIndex((entry) => !attached.includes(entry));
    entries[at] = one;
    if (chosen && !citedNumbers(chosen).includes(at + 1)) chosen += ` [${at + 1}]`;
  }
  const excerpts = entries.every((one) => one.excerpt) ? entries.map((one) => one.excerpt) : undefined;
  return { ...example, chosen, passages: entries.map((one) => one.id), excerpts };
}

// Lets a person tick those passages of `example` that answer its question. `ticked`: their ids.
export function Ticking({ example, ticked, setTicked }) {
  const { sources = [] } = usePassages(example);
  const toggle = (id) => setTicked(ticked.includes(id) ? ticked.filter((other) => other !== id) : [...ticked, id]);
  const entry = (source) => html`
    <${Source} key=${source.id} source=${source}>
      <label class="check">
        <input type="checkbox" checked=${ticked.includes(source.id)} onChange=${() => toggle(source.id)} />
        ${t("attach.answers")}
      </label>
    <//>`;
  return html`
    <details class="preview">
      <summary>${t("attach.which", { count: ticked.length })}</summary>
      <ul class="sources">${sources.filter(Boolean).map(entry)}</ul>
    </details>`;
}

export function Attaching({ attached, setAttached }) {
  const [found, setFound] = useState(null);
  const [search, { busy, error }] = useAction(async (query) =>
    setFound((await send("api/v1/search", { query, limit: RESULTS })).sources),
  );
  function submit(event) {
    event.preventDefault();
    search(event.target.elements.query.value);
  }
  function attach(source) {
    const attachment = { id: source.id, excerpt: referencesOf([source]).excerpts[0] };
    setAttached([...attached.filter(({ id }) => id !== source.id), attachment].slice(-EXAMPLE_PASSAGES));
    setFound(null);
  }
  const result = (source) => html`
    <${Source} key=${source.id} source=${source}>
      <button class="quiet" onClick=${() => attach(source)}>${t("attach.attach")}</button>
    <//>`;
  return html`
    <form class="row" onSubmit=${submit}>
      <input name="query" type="search" aria-label=${LABEL} placeholder=${LABEL} required />
      <button class="quiet" disabled=${busy}>${t("common.search")}</button>
    </form>
    <${Failure} error=${error} />
    <p role="status">${found?.length === 0 && t("attach.none_found")}</p>
    ${found && html`<ul class="sources" aria-label=${t("attach.results")}>${found.map(result)}</ul>`}
    ${
      attached.length > 0 &&
      html`
        <p class="row spread note" role="status">
          ${t("attach.attached", { count: attached.length })}
          <button class="quiet" onClick=${() => setAttached()}>${t("attach.detach")}</button>
        </p>`
    }`;
}
