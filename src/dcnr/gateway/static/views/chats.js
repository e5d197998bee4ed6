// The chat page's list of conversations: search, rename, delete, export and import.

import { exported, imported } from "../conversations.js";
import { Failure } from "../failures.js";
import { useAction } from "../live.js";
import { Search } from "../parts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { count } from "../words.js";

const titleOf = (chat) => chat.title || chat.messages[0]?.content.slice(0, 80) || "New chat";
const folded = (text) => text.normalize("NFKC").toLowerCase();

function download(chats) {
  const href = URL.createObjectURL(new Blob([exported(chats)], { type: "application/json" }));
  Object.assign(document.createElement("a"), { href, download: "conversations.json" }).click();
}

// Exports the conversations that were `found` by the search for `query`, and imports those that `chats` lacks.
function Transfer({ chats, found, query, save }) {
  const [said, setSaid] = useState("");
  const [add, { error }] = useAction(async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    const [added, present] = await imported(file, chats);
    for (const chat of added) save(chat, chat.at);
    setSaid(`Imported ${count(added.length, "conversation")}${present ? `; ${present} already here` : ""}.`);
  });
  return html`
    <${Failure} error=${error && `nothing was imported: ${error}`} />
    <p role="status" class="muted note">${!error && said}</p>
    <div class="row verdicts">
      <button class="quiet" disabled=${!found.length} onClick=${() => download(found)}>
        ${query ? "Export these" : "Export"}
      </button>
      <button class="quiet" onClick=${({ target }) => target.nextElementSibling.click()}>Import</button>
      <input type="file" accept=".json" hidden onChange=${add} />
    </div>`;
}

export function Chats({ chats, current, save, onOpen, onDelete }) {
  const [query, setQuery] = useState("");
  const found = chats.filter(
    (chat) =>
      !query ||
      [titleOf(chat), ...chat.messages.map((one) => one.content)].some((text) =>
        folded(text).includes(folded(query.trim())),
      ),
  );
  const rename = (chat, title) => title !== null && save({ ...chat, title: title.trim() }, chat.at);
  return html`
    <div class="chat-list">
      <${Search} label="Search conversations" value=${query} onInput=${setQuery} />
      <ul class="chats" aria-label="Conversations">
        ${found.map(
          (one) => html`
            <li key=${one.id}>
              <button dir="auto" aria-current=${one === current && "true"} onClick=${() => onOpen(one.id)}>
                ${titleOf(one)}
              </button>
              <button
                title="Rename"
                aria-label="Rename ${titleOf(one)}"
                onClick=${() => rename(one, prompt("Name of this conversation", titleOf(one)))}
              >
                ✎
              </button>
              <button title="Delete" aria-label="Delete ${titleOf(one)}" onClick=${() => onDelete(one.id)}>✕</button>
            </li>`,
        )}
        <li class="muted note">
          ${query && !found.length ? "No conversation has this text." : "Conversations are kept in this browser."}
        </li>
      </ul>
      <${Transfer} chats=${chats} found=${found} query=${query} save=${save} />
    </div>`;
}
