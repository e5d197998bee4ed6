// What has changed between two versions of a document, or of a passage.

import { useAsked } from "./live.js";
import { Asked, useSome } from "./parts.js";
import { t } from "./texts.js";
import { html, useMemo } from "./vendor/htm-preact.js";

// Items that are skipped at most to find a common one. That bounds the time, and a longer change only looks larger.
const REACH = 1000;
const CHANGES_AT_ONCE = 10;
const EDITED = [t("versions.before"), t("versions.after")];
const ONE_SIDED = [t("versions.removed"), t("versions.added")];
const SENTENCE = /\S.*?(?:[.!?](?=\s)|[。！？]|$)/gmu;
const WORD = /\s*(?:\p{Script=Han}|[^\s\p{Script=Han}]+)/gu;

// Returns how many items of each list to skip, as few as possible in all, until both go on with the same one.
function skips(before, after, beforeAt, afterAt) {
  const [beforeLeft, afterLeft] = [before.length - beforeAt, after.length - afterAt];
  for (let total = 0; total < REACH; total++) {
    for (let skipped = Math.max(total - afterLeft + 1, 0); skipped <= total && skipped < beforeLeft; skipped++) {
      if (before[beforeAt + skipped] === after[afterAt + total - skipped]) return [skipped, total - skipped];
    }
  }
  return [Math.min(beforeLeft, REACH / 2), Math.min(afterLeft, REACH / 2)];
}

// Returns the places at which two lists of strings differ, each with its range in both. All else is equal and in order.
export function differences(before, after) {
  const found = [];
  let [beforeAt, afterAt] = [0, 0];
  while (beforeAt < before.length || afterAt < after.length) {
    if (before[beforeAt] === after[afterAt]) {
      beforeAt++;
      afterAt++;
      continue;
    }
    const [removed, added] = skips(before, after, beforeAt, afterAt);
    found.push({ before: [beforeAt, beforeAt + removed], after: [afterAt, afterAt + added] });
    beforeAt += removed;
    afterAt += added;
  }
  return found;
}

function marked(words, ranges) {
  const pieces = ranges.map(([start, end], at) => {
    const changed = words.slice(start, end).join("");
    const [space] = changed.match(/^\s*/);
    const equal = words.slice(ranges[at - 1]?.[1] ?? 0, start).join("");
    return html`${equal}${space}${changed && html`<mark>${changed.trimStart()}</mark>`}`;
  });
  return [...pieces, words.slice(ranges.at(-1)?.[1] ?? 0).join("")];
}

const Side = ({ label, tone, children }) =>
  html`<div class="said ${tone}"><b>${label}</b><p dir="auto">${children}</p></div>`;

// Two texts, in which the words that differ are marked. One that is empty is left out.
function Pair({ before, after, labels }) {
  const [old, now] = [before, after].map((text) => text.match(WORD) ?? []);
  const trimmed = (words) => words.map((word) => word.trim());
  const places = before && after ? differences(trimmed(old), trimmed(now)) : [];
  const ranges = (side) => places.map((place) => place[side]);
  return html`
    ${before && html`<${Side} label=${labels[0]} tone="bad">${marked(old, ranges("before"))}<//>`}
    ${after && html`<${Side} label=${labels[1]} tone="good">${marked(now, ranges("after"))}<//>`}`;
}

// Returns a document's title, headings and sentences, each with the heading above it.
function linesOf({ title, passages }) {
  return [{ text: title, heading: "" }].concat(
    passages.flatMap(({ heading, text }, at) => {
      const lines = [heading !== passages[at - 1]?.heading && heading, ...(text.match(SENTENCE) ?? [])];
      return lines.filter(Boolean).map((line) => ({ text: line, heading }));
    }),
  );
}

function changesOf(previous, document) {
  const [before, after] = [previous, document].map(linesOf);
  const texts = (lines) => lines.map(({ text }) => text);
  return differences(texts(before), texts(after)).map((place) => {
    const [removed, added] = [before.slice(...place.before), after.slice(...place.after)];
    const { heading } = added[0] ?? removed[0];
    return { heading, before: texts(removed).join("\n"), after: texts(added).join("\n") };
  });
}

function Compared({ previous, document }) {
  const changes = useMemo(() => changesOf(previous, document), [previous, document]);
  const [shown, more] = useSome(changes, CHANGES_AT_ONCE);
  const summary = changes.length ? "versions.changes" : "versions.same_text";
  return html`
    <p><b>${t(summary, { name: previous.name, count: changes.length })}</b></p>
    ${shown.map(
      ({ heading, before, after }) => html`
        ${heading && html`<p class="muted note" dir="auto">${heading}</p>`}
        <${Pair} before=${before} after=${after} labels=${before && after ? EDITED : ONE_SIDED} />`,
    )}
    ${more}`;
}

// How a document differs from the approved one with the id `replaces`. Give it a `key`.
export function DocumentChanges({ replaces, document }) {
  const answer = useAsked(`api/v1/documents/text?id=${replaces}`);
  return html`
    <section class="example" aria-label=${t("versions.what_changed")}>
      <${Asked} answer=${answer}>${(previous) => html`<${Compared} previous=${previous} document=${document} />`}<//>
    </section>`;
}

const labeled = (passage) =>
  passage ? `${[passage.title, passage.heading].filter(Boolean).join(" · ")}\n${passage.text}` : "";

// The passages that a correction rested on, each with the one in its place.
export const PassageChanges = ({ changes }) => html`
  <section class="example" aria-label=${t("versions.what_changed")}>
    ${changes.map(
      (change) => html`
        ${!change.old && html`<p class="muted note">${t("versions.old_deleted")}</p>`}
        <${Pair}
          before=${labeled(change.old)}
          after=${labeled(change.new)}
          labels=${[t("versions.old_passage"), t("versions.new_passage")]}
        />
        ${!change.new && html`<p class="muted note">${t("versions.no_successor")}</p>`}`,
    )}
  </section>`;
