// A model's answer as Markdown. HTML and images in it stay text, and DOMPurify removes all but a few elements.

import { PASSAGE_LINK } from "./live.js";
import { CITATION, Cited } from "./sources.js";
import { t } from "./texts.js";
import { html, useMemo, useState } from "./vendor/htm-preact.js";
import { Marked } from "./vendor/marked.js";

const escaped = (text) => text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
const marked = new Marked({
  breaks: true,
  // `[1]: Rules` must not turn citations into links.
  tokenizer: { def: (text) => (/^ *\[\d+\]:/.test(text) ? undefined : false) },
  renderer: {
    html: ({ text, block }) => (block ? `<p class="verbatim">${escaped(text)}</p>` : escaped(text)),
    // Marked trusts what follows a tag such as <script>.
    text: (token) => (token.escaped ? escaped(token.text) : false),
    image: ({ raw }) => escaped(raw), // Loading one would tell another host who has read it.
    checkbox: ({ checked }) => (checked ? "☑ " : "☐ "),
  },
});
const ALLOWED = {
  ALLOWED_TAGS:
    "p br hr h1 h2 h3 h4 h5 h6 strong em del code pre blockquote ul ol li a table thead tbody tr th td".split(" "),
  ALLOWED_ATTR: ["href", "start", "align", "class"],
  ALLOWED_URI_REGEXP: /^(?:https?:|mailto:|\w+$)/i,
};
DOMPurify.addHook("afterSanitizeAttributes", (node) => {
  if (node.tagName === "A") Object.assign(node, { target: "_blank", rel: "noopener noreferrer nofollow" });
  if (/[<>]/.test(node.getAttribute("href") ?? "")) node.removeAttribute("href");
  // The browser keeps the key for this page's address, which may differ from the one in the gateway's links.
  const [passage] = PASSAGE_LINK.exec(node.getAttribute("href") ?? "") ?? [];
  if (passage) node.setAttribute("href", passage);
  if (node.className !== "verbatim") node.removeAttribute("class");
});

// Returns the nodes for a citation such as `[1, 2]`: a button for each number that names one of `sources`.
function cited(citation, sources) {
  const button = (number) =>
    Object.assign(document.createElement("button"), {
      className: "citation",
      value: number,
      textContent: `[${number}]`,
    });
  const numbers = citation.match(/\d+/g);
  return numbers.some((number) => sources[number - 1])
    ? numbers.map((number) => (sources[number - 1] ? button(number) : `[${number}]`))
    : [citation];
}

// Citations are added after sanitizing, which allows no button, so a model cannot write one. Nor can a link pose as
// one.
function cite(body, sources) {
  for (const link of body.querySelectorAll("a"))
    if (CITATION.test(`[${link.text}]`))
      link.replaceWith(
        `${CITATION.test(link.text) ? link.text : `[${link.text}]`} (${link.getAttribute("href") ?? ""})`,
      );
  // In a quote, numbers in brackets are the document's own.
  const citing = [...body.querySelectorAll(":not(a, a *, code)")].filter((element) => !element.closest("blockquote"));
  for (const node of citing.flatMap((element) => [...element.childNodes]))
    if (node instanceof Text)
      node.replaceWith(...node.data.split(CITATION).flatMap((piece, at) => (at % 2 ? cited(piece, sources) : piece)));
}

function rendered(text, sources) {
  try {
    const body = DOMPurify.sanitize(marked.parse(text), { ...ALLOWED, RETURN_DOM: true });
    if (sources) cite(body, sources);
    for (const scrolling of body.querySelectorAll("pre > code, table")) scrolling.tabIndex = 0;
    const button = `<button type="button" aria-label="${t("answer.copy_code")}">${t("common.copy")}</button>`;
    return body.innerHTML.replaceAll("<pre>", `<pre>${button}`);
  } catch {
    return `<p class="verbatim">${escaped(text)}</p>`; // It is nested too deeply.
  }
}

// Copies without the clipboard API, and returns whether that has worked. Safari only copies what is selected.
function copySelected(text, button) {
  const field = Object.assign(document.createElement("textarea"), { className: "unseen", readOnly: true, value: text });
  (button.closest("dialog") ?? document.body).append(field); // Nothing outside of a modal dialog can be selected.
  field.focus({ preventScroll: true });
  field.setSelectionRange(0, text.length);
  const copied = document.execCommand("copy");
  field.remove();
  button.focus({ preventScroll: true });
  return copied;
}

// Copies a text, and says on its `button` whether that has worked. Browsers only offer the clipboard API over HTTPS and
// on loopback.
export async function copy(text, button) {
  let copied = true;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    copied = copySelected(text, button);
  }
  button.textContent = copied ? t("common.copied") : t("common.not_copied");
  setTimeout(() => (button.textContent = t("common.copy")), 1500);
}

// `sources`: the passages that the model was given, in the order of their numbers.
export function Markdown({ text, sources }) {
  const [opened, setOpened] = useState(null);
  const __html = useMemo(() => rendered(text, sources), [text, sources?.map(Boolean).join()]);
  function onClick({ target }) {
    if (target.matches("pre > button")) copy(target.nextSibling.textContent, target);
    if (target.matches(".citation")) setOpened(sources[target.value - 1]);
  }
  return html`
    <div class="markdown" dir="auto" onClick=${onClick} dangerouslySetInnerHTML=${{ __html }} />
    ${opened && html`<${Cited} sources=${[opened]} onClose=${() => setOpened(null)} />`}`;
}
