// A model's answer as Markdown. HTML and images in it stay text, and DOMPurify removes all but a few elements.
import { html, useMemo } from "./vendor/htm-preact.js";
import { Marked } from "./vendor/marked.js";

const escaped = (text) => text.replace(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`);
const marked = new Marked({
  breaks: true,
  renderer: {
    html: ({ text, block }) => (block ? `<p class="verbatim">${escaped(text)}</p>` : escaped(text)),
    text: (token) => (token.escaped ? escaped(token.text) : false), // Marked trusts what follows a tag such as <script>.
    image: ({ raw }) => escaped(raw), // Loading one would tell another host who has read it.
    checkbox: ({ checked }) => (checked ? "☑ " : "☐ "),
  },
});
const ALLOWED = {
  ALLOWED_TAGS: "p br hr h1 h2 h3 h4 h5 h6 strong em del code pre blockquote ul ol li a table thead tbody tr th td".split(" "),
  ALLOWED_ATTR: ["href", "start", "align", "class"],
  ALLOWED_URI_REGEXP: /^(?:https?:|mailto:|\w+$)/i,
};
DOMPurify.addHook("afterSanitizeAttributes", (node) => {
  if (node.tagName === "A") Object.assign(node, { target: "_blank", rel: "noopener noreferrer nofollow" });
  if (/[<>]/.test(node.getAttribute("href") ?? "")) node.removeAttribute("href");
  if (node.className !== "verbatim") node.removeAttribute("class");
});

function rendered(text) {
  try {
    return DOMPurify.sanitize(marked.parse(text), ALLOWED).replaceAll("<pre>", '<pre><button type="button" aria-label="Copy the code">Copy</button>');
  } catch {
    return `<p class="verbatim">${escaped(text)}</p>`; // It is nested too deeply.
  }
}

// Copies a text, and says so on its `button`. Browsers only offer the clipboard API over HTTPS and on loopback.
export function copy(text, button) {
  const put = (event) => (event.clipboardData.setData("text/plain", text), event.preventDefault());
  if (navigator.clipboard) navigator.clipboard.writeText(text);
  else document.addEventListener("copy", put), document.execCommand("copy"), document.removeEventListener("copy", put);
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = "Copy"), 1500);
}

const onClick = ({ target }) => target.matches("pre > button") && copy(target.nextSibling.textContent, target);

export const Markdown = ({ text }) => html`<div class="markdown" dir="auto" onClick=${onClick} dangerouslySetInnerHTML=${{ __html: useMemo(() => rendered(text), [text]) }} />`;
