// The chat page: conversations with the current model, whose answers people can rate and correct.
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/htm-preact.js";
import { newChat, useConversations } from "../conversations.js";
import { draftsOf, storage, useDraft } from "../drafts.js";
import { ask, events, send } from "../live.js";
import { Banner, Failure } from "../parts.js";
import { Rating, thanks } from "../sharing.js";
import { idsOf } from "../sources.js";
import { count, sentence } from "../words.js";
import { Chats } from "./chats.js";
import { Answer, Composer, Question } from "./messages.js";

const POLL_MS = 2000;

// The messages that the model gets: the system prompt, and no question whose answer has failed, because templates want roles to alternate.
const promptOf = (chat, messages) => [
  ...(chat.system.trim() ? [{ role: "system", content: chat.system }] : []),
  ...messages.filter((one, at) => one.content && messages[at + 1]?.content !== ""),
];

// Asks whether a model is ready: until it is, and all the time while `waiting` for an answer.
function useServing(model, waiting) {
  const [serving, setServing] = useState({});
  useEffect(() => {
    const stop = new AbortController();
    let timer;
    async function poll() {
      const state = await ask(`api/v1/serving?model=${encodeURIComponent(model)}`, { signal: stop.signal }).then((reply) => reply.json()).catch((error) => ({ reason: error.message }));
      if (stop.signal.aborted) return;
      setServing(state);
      if (waiting || !state.ready) timer = setTimeout(poll, POLL_MS);
    }
    timer = setTimeout(poll, waiting ? POLL_MS / 2 : 0);
    return () => (stop.abort(), clearTimeout(timer));
  }, [model, waiting]);
  return serving;
}

function Serving({ serving: { ready, reason, progress = 0, queue }, waiting }) {
  if (reason) return html`<${Banner} tone="warning" title="The model cannot answer now.">${sentence(reason)}<//>`;
  if (!ready) return html`<p class="muted">The model is loading${progress > 0 && `: ${Math.round(100 * progress)} %`}. You can type already.<progress value=${progress} aria-label="Loading" /></p>`;
  return waiting && queue > 0 && html`<p class="muted">The machines are busy: ${count(queue, "request")} in the queue.</p>`;
}

const Settings = ({ chat, models, change }) => html`
  <div class="settings">
    ${models.length > 0 && html`
      <label class="field">Model
        <select value=${chat.model} onChange=${(event) => change({ model: event.target.value })}>
          ${[{ model: "current", title: "current" }, ...models].map((one) => html`<option value=${one.model}>${one.title}</option>`)}
        </select>
      </label>`}
    <label class="field">System prompt<textarea rows="2" value=${chat.system} onInput=${(event) => change({ system: event.target.value })} /></label>
    <label class="field">Temperature: ${chat.temperature ?? "the model's own"}
      <input type="range" min="0" max="2" step="0.1" value=${chat.temperature ?? 1} onInput=${(event) => change({ temperature: Number(event.target.value) })} />
    </label>
    ${chat.temperature !== null && html`<button class="quiet" onClick=${() => change({ temperature: null })}>Use the model's temperature</button>`}
  </div>`;

// Streams the answer to `messages` into `show`, and returns it. `library`: what the page knows about the documents.
async function complete(chat, messages, library, signal, show) {
  let answer = { role: "assistant", content: "" };
  const prompt = promptOf(chat, messages);
  const earlier = prompt.map(({ role, content }) => ({ role, content }));
  const body = { model: chat.model, messages: earlier, temperature: chat.temperature, chat_template_kwargs: { enable_thinking: Boolean(chat.think) }, truncation: "auto", stream: true };
  try {
    if (chat.documents !== false) {
      // The passages show before the model answers. If this search fails, the response says why.
      const found = await ask("api/v1/search", { body: { messages: earlier }, signal }).then((reply) => reply.json()).catch(() => ({ documents: library.documents }));
      if (found.documents) body.search_documents = true;
      if (found.documents && found.sources) show((answer = { ...answer, passages: idsOf(found.sources), ...(found.indexing && { note: "Some documents were not searched, because they are still being indexed." }) }));
    }
    let finish;
    for await (const { choices, error, uncertified, sources, omitted_messages: omitted } of events(await ask("v1/chat/completions", { body, signal }))) {
      if (error) throw error;
      if (sources?.length === 0 && answer.passages?.length) answer = { ...answer, passages: undefined, note: "Your message left no room for passages of the documents." };
      else if (sources) answer = { ...answer, passages: idsOf(sources) };
      if (omitted) answer = { ...answer, first: messages.indexOf(prompt.filter((one) => one.role !== "system")[omitted]) };
      if (uncertified?.length) answer = { ...answer, untrusted: true };
      finish = choices[0].finish_reason;
      const { content = "", reasoning = "" } = choices[0].delta;
      show((answer = { ...answer, content: answer.content + content, ...(reasoning && { reasoning: (answer.reasoning ?? "") + reasoning }) }));
    }
    if (!finish) throw new Error("the connection broke before the answer was complete");
    return finish === "length" ? { ...answer, note: "The answer has reached its length limit." } : answer;
  } catch (error) {
    return signal.aborted ? { ...answer, note: "Stopped." } : { ...answer, error: error.message };
  }
}

export function Chat({ me, state }) {
  const [chats, save, remove] = useConversations(me.person ?? "gateway");
  const [fresh, setFresh] = useState(() => newChat(chats[0]));
  const [blank, setBlank] = useDraft(me, "new/settings", fresh); // The next conversation, until its first message.
  const [id, setId] = useState(sessionStorage.getItem(`dcnr-open/${me.person}`) ?? chats[0]?.id);
  const [library, setLibrary] = useState({});
  const [panel, setPanel] = useState("");
  const [writing, setWriting] = useState(null); // The answer that is arriving, with its conversation's id.
  const [rated, setRated] = useState(null);
  const [log, stop, following] = [useRef(), useRef(), useRef(true)];
  const chat = chats.find((one) => one.id === id) ?? blank;
  const [text, setText] = useDraft(me, `${chat === blank ? "new" : chat.id}/next`);
  const newest = useRef();
  newest.current = chats;
  const serving = useServing(chat.model, Boolean(writing && !writing.content && !writing.reasoning));
  const change = (changes) => (chat === blank ? setBlank : save)({ ...chat, ...changes });
  const shown = writing?.id === chat.id ? [...chat.messages.slice(0, -1), { ...writing, writing: true }] : chat.messages;
  const first = shown.findLast((one) => one.role === "assistant" && one.content)?.first;
  useLayoutEffect(() => sessionStorage.setItem(`dcnr-open/${me.person}`, chat.id), [chat.id]);
  useEffect(() => void send("api/v1/search", { query: "" }).then(setLibrary, () => {}), []);
  useEffect(() => () => stop.current?.abort(), []);
  useLayoutEffect(() => {
    const keep = () => writing?.id === chat.id && save({ ...chat, messages: [...chat.messages.slice(0, -1), { ...writing, note: "Interrupted." }] });
    addEventListener("pagehide", keep);
    return () => removeEventListener("pagehide", keep);
  });
  useLayoutEffect(() => void (following.current && log.current.scrollTo(0, log.current.scrollHeight)), [chat.id, shown.length, writing]);

  async function reply(messages) {
    const asked = { ...chat, messages: [...messages, { role: "assistant", content: "", note: "Interrupted." }] };
    save(asked);
    setId(chat.id);
    if (chat === blank) setBlank(), setFresh(newChat(chat));
    [stop.current, following.current] = [new AbortController(), true];
    const show = (answer) => setWriting({ ...answer, id: chat.id });
    show({ role: "assistant", content: "" });
    const answer = await complete(chat, messages, library, stop.current.signal, show);
    const kept = newest.current.find((one) => one.id === chat.id); // It may have been deleted or changed meanwhile.
    if (kept) save({ ...kept, messages: [...messages, answer] });
    setWriting(null);
  }
  function onRated(result, better) {
    const { at, rating } = rated;
    const corrected = rating === "better" && { content: better, reasoning: "", untrusted: false, note: `Your answer. ${result && thanks(result)}` };
    if (result) change({ messages: chat.messages.map((one, place) => (place === at ? { ...one, rating, corrects: rating === "bad" ? result.submissions[0] : undefined, note: thanks(result), ...corrected } : one)) });
    setRated(null);
  }
  const open = (chosen) => (setId(chosen), setPanel(""), (following.current = true));
  const toggle = (name, text) => html`<button class="quiet for-${name}" aria-expanded=${String(panel === name)} onClick=${() => setPanel(panel === name ? "" : name)}>${text}</button>`;
  // Asks again from the message `at` on, with another `question` if it is one. Typed text that this deletes needs consent.
  function redo(at, question) {
    const drafts = chat.messages.flatMap((one, place) => (place >= at ? draftsOf(me, `${chat.id}/${place}/`) : []));
    const ownAnswer = chat.messages.at(-1).rating === "better" || draftsOf(me, `${chat.id}/${chat.messages.length - 1}/`).length > 0;
    const loss = at + 2 < chat.messages.length ? "The messages after this one" : ownAnswer && "The answer that you wrote";
    if (loss && !confirm(`${loss} will be deleted. Continue?`)) return;
    for (const item of drafts) storage.set(item);
    reply(chat.messages.slice(0, at).concat(question ? { role: "user", content: question } : []));
  }
  function erase(chosen) {
    const drafts = draftsOf(me, `${chosen}/`);
    if (!confirm(`Delete this conversation from this browser${drafts.some(storage.get) ? ", with the text that you have not sent" : ""}?`)) return;
    for (const item of drafts) storage.set(item);
    remove(chosen);
  }
  const check = (name, checked, label) => html`<label class="check"><input type="checkbox" checked=${checked} onChange=${() => change({ [name]: !checked })} />${label}</label>`;
  return html`
    <div class="chat-page ${panel === "list" ? "listing" : ""}">
      <div class="toolbar">
        ${toggle("list", "Chats")}
        <span class="muted">${serving.name}</span>
        ${toggle("settings", "Settings")}
        <button onClick=${() => (setFresh(newChat(chat)), open())}>New chat</button>
      </div>
      <${Chats} chats=${chats} current=${chat} save=${save} onOpen=${open} onDelete=${erase} />
      <div class="thread">
        ${panel === "settings" && html`<${Settings} chat=${chat} change=${change} models=${state?.talk?.filter((one) => one.chat) ?? []} />`}
        <div class="messages" ref=${log} role="log" aria-label="Conversation" aria-busy=${String(Boolean(writing))} tabindex="0"
          onScroll=${({ target }) => (following.current = target.scrollHeight - target.scrollTop - target.clientHeight < 40)}>
          ${!shown.length && html`
            <div class="welcome">
              <h1>Ask ${me.community ? `the model of ${me.community}` : "the model"}</h1>
              <p><b>Volunteers' machines compute the answers, and can read your messages.</b> Do not write anything secret.${me.community && " If a machine is caught answering wrongly, that conversation is kept as evidence."}</p>
              <p class="muted">${me.nobody ? `Rating answers: ${me.nobody}.` : "Rate or correct an answer to teach the next version. Nothing is used for that until you submit it."}</p>
            </div>`}
          ${shown.map((one, at) => {
            const common = { me, message: one, key: `${chat.id}/${at}`, draft: `${chat.id}/${at}/text`, busy: Boolean(writing) };
            if (one.role !== "user") return html`<${Answer} ...${common} onRetry=${at === shown.length - 1 && (() => redo(at))} onRate=${!me.nobody && ((rating) => setRated({ at, rating }))} />`;
            return html`
              ${at === first && html`<p class="forgotten muted note">The model's memory begins here. The messages above no longer fit.</p>`}
              <${Question} ...${common} onEdit=${(question) => redo(at, question)} />`;
          })}
        </div>
        <div role="status">
          <${Serving} serving=${serving} waiting=${writing && !writing.content} />
          <${Failure} error=${storage.isFull() && "this browser's storage is full, so new text is not kept: export and delete old conversations"} />
        </div>
        <div class="switches muted note">
          ${(library.documents > 0 || shown.some((one) => one.passages)) && check("documents", chat.documents !== false, "Use the documents")}
          ${serving.thinking_switch && check("think", Boolean(chat.think), "Think first (slower)")}
          ${first > 0 && html`<span role="status">The model no longer sees the first ${count(first, "message")}.</span>`}
        </div>
        <${Composer} key=${chat.id} label="Your message" text=${text} setText=${setText} action="Send" cancel="Stop" disabled=${Boolean(writing)} onCancel=${writing && (() => stop.current.abort())}
          onSubmit=${(content) => (setText(), reply([...chat.messages, { role: "user", content }]))} />
      </div>
      ${rated && html`<${Rating} me=${me} draft="${chat.id}/${rated.at}/text" rating=${rated.rating} messages=${promptOf(chat, chat.messages.slice(chat.messages[rated.at].first, rated.at + 1))} onClose=${onRated} />`}
    </div>`;
}
