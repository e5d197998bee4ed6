// Lets whoever corrects an answer search for the right passage, and attach it. An attachment is the `id` of a passage
// with its `excerpt`.

import { Failure } from "./failures.js";
import { send, useAction } from "./live.js";
import { citedNumbers, referencesOf, Source } from "./sources.js";
import { html, useState } from "./vendor/htm-preact.js";
import { count } from "./words.js";

const EXAMPLE_PASSAGES = 8; // The gateway's limit.
const RESULTS = 5;
const LABEL = "Find the right passage";

// Returns `example` with the `attached` passages, which its good answer then cites. The others keep their numbers, but
// in a full list the last ones give way.
export function withAttached(example, attached) {
  if (!attached.length) return example;
  const entries = (example.passages ?? []).map((id, at) => ({ id, excerpt: example.excerpts?.[at] }));
  let { chosen } = example;
  for (const one of attached) {
    let at = entries.findIndex(({ id }) => id === one.id);
    if (at < 0) at = entries.length;
    if (at === EXAMPLE_PASSAGES) at = entries.findLastIndex((entry) => !attached.includes(entry));
    entries[at] = one;
    if (chosen && !citedNumbers(chosen).includes(at + 1)) chosen += ` [${at + 1}]`;
  }
  const excerpts = entries.every((one) => one.excerpt) ? entries.map((one) => one.excerpt) : undefined;
  return { ...example, chosen, passages: entries.map((one) => one.id), excerpts };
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
    const attachment = { id: source.id, excerpt: referencesOf([source]).excerpts?.[0] };
    setAttached([...attached.filter(({ id }) => id !== source.id), attachment].slice(-EXAMPLE_PASSAGES));
    setFound(null);
  }
  const result = (source) => html`
    <${Source} key=${source.id} source=${source}>
      <button class="quiet" onClick=${() => attach(source)}>Attach</button>
    <//>`;
  return html`
    <form class="row" onSubmit=${submit}>
      <input name="query" type="search" aria-label=${LABEL} placeholder=${LABEL} required />
      <button class="quiet" disabled=${busy}>Search</button>
    </form>
    <${Failure} error=${error} />
    <p role="status">${found?.length === 0 && "No passage fits. Try the words that the documents use."}</p>
    ${found && html`<ul class="sources" aria-label="Search results">${found.map(result)}</ul>`}
    ${
      attached.length > 0 &&
      html`
        <p class="row spread note" role="status">
          ${count(attached.length, "passage")} attached, and cited in your answer.
          <button class="quiet" onClick=${() => setAttached()}>Detach</button>
        </p>`
    }`;
}
