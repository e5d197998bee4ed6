// The chat page: conversations with the current model, whose answers people can rate and correct.

import { promptOf, useAnswering } from "../answering.js";
import { discardFrom, useConversations } from "../conversations.js";
import { storage, useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { Icon } from "../icons.js";
import { send } from "../live.js";
import { HeaderButtons } from "../parts.js";
import { Rating, thanks } from "../sharing.js";
import { t } from "../texts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";
import { Chats } from "./chats.js";
import { Composer } from "./messages.js";
import { isWidened, OpenQuestions, readersText } from "./readers.js";
import { Serving, useServing } from "./serving.js";
import { Settings, Switches } from "./settings.js";
import { Transcript } from "./transcript.js";
import { Welcome } from "./welcome.js";

// Returns what an empty search says about the community's documents, such as their number; `{}` until it is known.
function useLibrary(isOnline) {
  const [library, setLibrary] = useState({});
  useEffect(() => void (isOnline && send("api/v1/search", { query: "" }).then(setLibrary, () => {})), [isOnline]);
  return library;
}

const Buttons = ({ listing, onList, onNew }) => html`
  <${HeaderButtons}>
    <button
      class="for-list"
      title=${t("chat.list")}
      aria-label=${t("chat.list")}
      aria-expanded=${String(listing)}
      onClick=${onList}
    >
      <${Icon} name="chats" />
    </button>
    <button title=${t("chat.new")} aria-label=${t("chat.new")} onClick=${onNew}>
      <${Icon} name="plus" /><span class="on-wide">${t("chat.new")}</span>
    </button>
  <//>`;

// The dialog for a `rating` of the answer with the index `at`. Once submitted, the rating is noted in the conversation.
function RateAnswer({ me, chat, at, rating, change, onClose }) {
  const answer = chat.messages[at];
  function rated(reply, corrected) {
    const corrects = rating === "bad" ? reply.submissions[0] : undefined;
    const noted = { ...answer, rating, corrects, note: thanks(reply) };
    if (rating !== "better") return noted;
    const { chosen: content, passages, excerpts, setting } = corrected;
    const { role, first } = answer;
    return { role, first, content, passages, excerpts, setting, rating, note: `${t("answer.yours")} ${noted.note}` };
  }
  function close(reply, corrected) {
    if (reply) change({ messages: chat.messages.map((one, place) => (place === at ? rated(reply, corrected) : one)) });
    onClose();
  }
  const messages = promptOf(chat, chat.messages.slice(answer.first, at + 1));
  return html`
    <${Rating} me=${me} draft="${chat.id}/${at}/text" rating=${rating} messages=${messages} onClose=${close} />`;
}

// The open conversation, with the field for its next message. `children` come above that field.
function Thread({ me, conversations, answering, serving, library, following, onRate, onSettings, children }) {
  const { chat, isNew, begin, change } = conversations;
  const { writing, answer, stop } = answering;
  const [text, setText] = useDraft(me, `${isNew ? "new" : chat.id}/next`);
  const shown =
    writing?.id === chat.id ? [...chat.messages.slice(0, -1), { ...writing, writing: true }] : chat.messages;
  const first = shown.findLast((one) => one.role === "assistant" && one.content)?.first;
  const hasDocuments = library.documents > 0 || shown.some((one) => one.passages);

  function submit(content) {
    setText();
    following.current = true;
    answer([...chat.messages, { role: "user", content }]);
    if (isNew) begin();
  }
  // Asks again from the message `at` on, with another `question` if that message is one, or further `fields` in
  // the request.
  function redo(at, { question, fields }) {
    if (!discardFrom(me, chat, at)) return;
    following.current = true;
    answer(chat.messages.slice(0, at).concat(question ? { role: "user", content: question } : []), fields);
  }
  return html`
    <div class="thread">
      <${Transcript}
        me=${me}
        id=${chat.id}
        messages=${shown}
        first=${first}
        writing=${writing}
        following=${following}
        onRedo=${redo}
        onRate=${onRate}
      >
        <${Welcome} me=${me} serving=${serving} busy=${Boolean(writing)} onAsk=${submit} />
      <//>
      <div role="status">
        ${!me.remembered && html`<${Serving} serving=${serving} waiting=${writing && !writing.content} />`}
        <${Failure} error=${storage.error()} />
        ${isWidened(me, serving) && html`<p class="muted note">${readersText(me, serving)}</p>`}
      </div>
      <${Switches} chat=${chat} change=${change} documents=${hasDocuments} thinking=${serving.thinking_switch}>
        <button aria-expanded=${String(Boolean(children))} onClick=${onSettings}>
          ${t("chat.settings")}
        </button>
        ${first > 0 && html`<span role="status">${t("chat.forgotten", { count: first })}</span>`}
      <//>
      ${children}
      <${Composer}
        key=${chat.id}
        label=${t("chat.message")}
        text=${text}
        setText=${setText}
        action=${t("chat.send")}
        cancel=${t("chat.stop")}
        disabled=${Boolean(writing)}
        onCancel=${writing && stop}
        onSubmit=${submit}
      />
    </div>`;
}

export function Chat({ me, state }) {
  const conversations = useConversations(me);
  const { chats, chat, save, change, erase } = conversations;
  const library = useLibrary(!me.remembered);
  const answering = useAnswering(conversations, !me.remembered);
  const { writing } = answering;
  const [opened, setOpened] = useState(me.opened_questions);
  const serving = useServing(chat.model, Boolean(writing && !writing.content && !writing.reasoning), opened);
  const [panel, setPanel] = useState(""); // The one that is open: "list", "settings" or none.
  const [rated, setRated] = useState(null);
  const following = useRef(true);
  const models = state?.talk?.filter((one) => one.chat) ?? [];
  const toggle = (name) => setPanel(panel === name ? "" : name);

  function open(id) {
    conversations.open(id);
    setPanel("");
    following.current = true;
  }
  return html`
    <div class="chat-page ${panel === "list" ? "listing" : ""}">
      <${Buttons} listing=${panel === "list"} onList=${() => toggle("list")} onNew=${() => open()} />
      <${Chats} chats=${chats} current=${chat} save=${save} onOpen=${open} onDelete=${erase} />
      <${Thread}
        ...${{ me, conversations, answering, serving, library, following }}
        onRate=${setRated}
        onSettings=${() => toggle("settings")}
      >
        ${
          panel === "settings" &&
          html`
            <${Settings} ...${{ chat, change, models }} release=${serving.name}>
              <${OpenQuestions} me=${me} onChange=${() => setOpened(me.opened_questions)} />
            <//>`
        }
      <//>
      ${
        rated &&
        html`<${RateAnswer} me=${me} chat=${chat} ...${rated} change=${change} onClose=${() => setRated(null)} />`
      }
    </div>`;
}
