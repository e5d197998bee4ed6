// The chat page: conversations with the current model, whose answers people can rate and correct.

import { startAnswer, useAnswer } from "../answering.js";
import { promptOf } from "../completion.js";
import { draftsToDiscard, updateMessage, useConversations } from "../conversations.js";
import { draftItem, storage, useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { Icon } from "../icons.js";
import { send } from "../live.js";
import { HeaderButtons } from "../parts.js";
import { Rating } from "../sharing.js";
import { t } from "../texts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";
import { Chats } from "./chats.js";
import { Composer } from "./messages.js";
import { submissionOf } from "./rated.js";
import { isWidened, OpenQuestions, readersText } from "./readers.js";
import { AnswerStatus, Serving, useServing } from "./serving.js";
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

// The dialog for a `rating` of the answer with the index `at` in `chat`, or of its explanation, as that was when the
// dialog opened. Once submitted, the rating is noted in the conversation.
function RateAnswer({ me, chat, at, rating, isExplanation, onClose }) {
  const seen = isExplanation ? chat.messages[at].explanation : chat.messages[at];
  function rated(answer, reply, corrected) {
    const [submission] = reply.submissions;
    if (rating !== "better") return { ...answer, rating, submission };
    const { chosen: content, passages, excerpts, setting } = corrected;
    const { role, first } = answer;
    return { role, first, content, passages, excerpts, setting, rating, submission };
  }
  function close(reply, corrected) {
    const change = (answer) =>
      isExplanation ? { ...answer, explanation: rated(seen, reply, corrected) } : rated(answer, reply, corrected);
    if (reply) updateMessage(me, chat.id, at, chat.messages[at], change);
    onClose();
  }
  const messages = promptOf(chat, [...chat.messages.slice(seen.first, at), seen]);
  const corrects = seen.rating === "bad" ? submissionOf(seen) : undefined;
  const draft = `${chat.id}/${at}/${isExplanation ? "explanation" : "text"}`;
  return html`<${Rating} ...${{ me, draft, rating, messages, corrects }} onClose=${close} />`;
}

// The open conversation, with the field for its next message. `children` come above that field.
function Thread({ me, conversations, answering, serving, library, following, onRate, onSettings, children }) {
  const { chat, isNew, begin, change } = conversations;
  const { run, stop, messages, failed } = answering;
  const [text, setText] = useDraft(me, `${isNew ? "new" : chat.id}/next`);
  const first = messages.findLast(({ role, content }) => role === "assistant" && content)?.first;
  const hasDocuments = library.documents > 0 || messages.some(({ passages }) => passages);
  const canQuote = library.documents > 0 && chat.documents !== false;

  function submit(question) {
    following.current = true;
    if (isNew) begin();
    if (startAnswer(me, chat, { question })) setText();
  }
  // The text in the field moves into the conversation that a suggested question begins.
  function askSuggested(question) {
    submit(question);
    if (text) storage.set(draftItem(me, `${chat.id}/next`), text);
  }
  // Asks again from the message `from` on: with an `edited` question if that message is one, or with further `fields`
  // in the request.
  function redo(from, { edited, fields }) {
    const drafts = draftsToDiscard(me, chat, from);
    if (!drafts) return;
    following.current = true;
    const at = edited ? from : from - 1;
    const hasStarted = startAnswer(me, chat, { question: edited ?? chat.messages[at].content, at, fields, drafts });
    if (hasStarted && edited) storage.set(draftItem(me, `${chat.id}/${at}/text`)); // The run has its text.
  }
  // Has the model add its own words to the answer with the index `at`.
  function explain(at) {
    following.current = at === messages.length - 1;
    startAnswer(me, chat, { question: chat.messages[at - 1].content, at: at - 1, fields: { guess: true } });
  }
  return html`
    <div class="thread">
      <${Transcript}
        me=${me}
        id=${chat.id}
        messages=${messages}
        first=${first}
        run=${run}
        failed=${failed}
        following=${following}
        onRedo=${redo}
        onExplain=${explain}
        onRate=${onRate}
      >
        <${Welcome} me=${me} serving=${serving} onAsk=${askSuggested} />
      <//>
      <div role="status">
        ${run && html`<${AnswerStatus} serving=${serving} run=${run} />`}
        ${!run && !me.remembered && html`<${Serving} serving=${serving} canQuote=${canQuote} />`}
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
        disabled=${Boolean(run)}
        onCancel=${run && stop}
        onSubmit=${submit}
      />
    </div>`;
}

export function Chat({ me, state }) {
  const conversations = useConversations(me);
  const { chats, chat, add, rename, change, erase } = conversations;
  const library = useLibrary(!me.remembered);
  const answering = useAnswer(me, chat);
  const [opened, setOpened] = useState(me.opened_questions);
  const serving = useServing(chat.model, Boolean(answering.run), opened);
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
      <${Chats} chats=${chats} current=${chat} onAdd=${add} onRename=${rename} onOpen=${open} onDelete=${erase} />
      <${Thread}
        ...${{ me, conversations, answering, serving, library, following }}
        onRate=${(chosen) => setRated({ ...chosen, chat })}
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
      ${rated && html`<${RateAnswer} me=${me} ...${rated} onClose=${() => setRated(null)} />`}
    </div>`;
}
