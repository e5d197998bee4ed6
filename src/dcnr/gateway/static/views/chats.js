// The chat page's list of conversations: search, rename, delete, export and import.

import { exported, imported } from "../conversations.js";
import { Failure, failure } from "../failures.js";
import { useAction } from "../live.js";
import { Search } from "../parts.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";

const titleOf = (chat) => chat.title || chat.messages[0]?.content.slice(0, 80) || t("chat.new");
const folded = (text) => text.normalize("NFKC").toLowerCase();

export function download(chats) {
  const href = URL.createObjectURL(new Blob([exported(chats)], { type: "application/json" }));
  Object.assign(document.createElement("a"), { href, download: "conversations.json" }).click();
}

// Exports the conversations that were `found` by the search for `query`, and imports those that `chats` lacks.
function Transfer({ chats, found, query, onAdd }) {
  const [said, setSaid] = useState("");
  const [add, { error }] = useAction(async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    const [added, present] = await imported(file, chats).catch(({ message }) => {
      throw failure("bad_import", message);
    });
    for (const chat of added) onAdd(chat);
    const count = added.length;
    setSaid(present ? t("chats.imported_some", { count, present }) : t("chats.imported", { count }));
  });
  return html`
    <${Failure} error=${error} />
    <p role="status" class="muted note">${!error && said}</p>
    <div class="row verdicts">
      <button class="quiet" disabled=${!found.length} onClick=${() => download(found)}>
        ${query ? t("chats.export_found") : t("chats.export")}
      </button>
      <button class="quiet" onClick=${({ target }) => target.nextElementSibling.click()}>${t("chats.import")}</button>
      <input type="file" accept=".json" hidden onChange=${add} />
    </div>`;
}

export function Chats({ chats, current, onAdd, onRename, onOpen, onDelete }) {
  const [query, setQuery] = useState("");
  const found = chats.filter(
    (chat) =>
      !query ||
      [titleOf(chat), ...chat.messages.map((one) => one.content)].some((text) =>
        folded(text).includes(folded(query.trim())),
      ),
  );
  const rename = (chat, title) => title !== null && onRename(chat.id, title.trim());
  return html`
    <div class="chat-list">
      <${Search} label=${t("chats.search")} value=${query} onInput=${setQuery} />
      <ul class="chats" aria-label=${t("chats.title")}>
        ${found.map(
          (one) => html`
            <li key=${one.id}>
              <button dir="auto" aria-current=${one === current && "true"} onClick=${() => onOpen(one.id)}>
                ${titleOf(one)}
              </button>
              <button
                title=${t("chats.rename")}
                aria-label=${t("chats.rename_one", { title: titleOf(one) })}
                onClick=${() => rename(one, prompt(t("chats.name"), titleOf(one)))}
              >
                ✎
              </button>
              <button
                title=${t("chats.delete")}
                aria-label=${t("chats.delete_one", { title: titleOf(one) })}
                onClick=${() => onDelete(one.id)}
              >
                ✕
              </button>
            </li>`,
        )}
        <li class="muted note">
          ${query && !found.length ? t("chats.none_found") : html`${t("chats.kept")} ${t("chats.safari")}`}
        </li>
      </ul>
      <${Transfer} chats=${chats} found=${found} query=${query} onAdd=${onAdd} />
    </div>`;
}
