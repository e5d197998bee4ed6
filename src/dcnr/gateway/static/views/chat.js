// The chat page: conversations with the current model, whose answers people can rate and correct.
import { html, useEffect, useLayoutEffect, useRef, useState } from "../vendor/htm-preact.js";
import { newChat, useConversations } from "../conversations.js";
import { ask, events } from "../live.js";
import { Banner, Failure } from "../parts.js";
import { Rating, thanks } from "../sharing.js";
import { count, sentence } from "../words.js";
import { Answer, Composer, Question } from "./messages.js";

const POLL_MS = 2000;
const unsent = new Map(); // What was typed into each conversation, so that it survives a visit to another view.
const titleOf = (chat) => chat.messages[0]?.content.slice(0, 80) || "New chat";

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

// Streams the answer to `messages` into `show`, and returns it.
async function complete(chat, messages, signal, show) {
  let answer = { role: "assistant", content: "" };
  const earlier = promptOf(chat, messages).map(({ role, content }) => ({ role, content }));
  const body = { model: chat.model, messages: earlier, temperature: chat.temperature, chat_template_kwargs: { enable_thinking: Boolean(chat.think) }, stream: true };
  try {
    let finish;
    for await (const { choices, error, uncertified } of events(await ask("v1/chat/completions", { body, signal }))) {
      if (error) throw error;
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
  const [chats, save, remove, full] = useConversations(me.person ?? "gateway");
  const [draft, setDraft] = useState(() => newChat(chats[0]));
  const [id, setId] = useState(chats[0]?.id);
  const [panel, setPanel] = useState("");
  const [writing, setWriting] = useState(null); // The answer that is arriving, with its conversation's id.
  const [rated, setRated] = useState(null);
  const [log, stop, following] = [useRef(), useRef(), useRef(true)];
  const chat = chats.find((one) => one.id === id) ?? draft;
  const slot = chat === draft ? "new" : chat.id;
  const newest = useRef();
  newest.current = chats;
  const serving = useServing(chat.model, Boolean(writing && !writing.content && !writing.reasoning));
  const change = (changes) => (chat === draft ? setDraft : save)({ ...chat, ...changes });
  const shown = writing?.id === chat.id ? [...chat.messages.slice(0, -1), { ...writing, writing: true }] : chat.messages;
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
    unsent.delete(slot);
    if (chat === draft) setDraft(newChat(chat));
    [stop.current, following.current] = [new AbortController(), true];
    const show = (answer) => setWriting({ ...answer, id: chat.id });
    show({ role: "assistant", content: "" });
    const answer = await complete(chat, messages, stop.current.signal, show);
    const kept = newest.current.find((one) => one.id === chat.id); // It may have been deleted or changed meanwhile.
    if (kept) save({ ...kept, messages: [...messages, answer] });
    setWriting(null);
  }
  function onRated(result, better) {
    const { at, rating } = rated;
    const corrected = rating === "better" && { content: better, reasoning: "", untrusted: false, note: `Your answer. ${result && thanks(result)}` };
    if (result) change({ messages: chat.messages.map((one, place) => (place === at ? { ...one, rating, note: thanks(result), ...corrected } : one)) });
    setRated(null);
  }
  const open = (chosen) => (setId(chosen), setPanel(""), (following.current = true));
  const toggle = (name, text) => html`<button class="quiet for-${name}" aria-expanded=${String(panel === name)} onClick=${() => setPanel(panel === name ? "" : name)}>${text}</button>`;
  const mayDrop = (at) => at + 2 >= chat.messages.length || confirm("The messages after this one will be deleted. Continue?");
  const say = (at) => (content) => mayDrop(at) && reply([...chat.messages.slice(0, at), { role: "user", content }]);
  return html`
    <div class="chat-page ${panel === "list" ? "listing" : ""}">
      <div class="toolbar">
        ${toggle("list", "Chats")}
        <span class="muted">${serving.name}</span>
        ${toggle("settings", "Settings")}
        <button onClick=${() => (setDraft(newChat(chat)), open())}>New chat</button>
      </div>
      <ul class="chats" aria-label="Conversations">
        ${chats.map((one) => html`
          <li key=${one.id}>
            <button aria-current=${one === chat && "true"} onClick=${() => open(one.id)}>${titleOf(one)}</button>
            <button aria-label="Delete ${titleOf(one)}" onClick=${() => confirm("Delete this conversation from this browser?") && remove(one.id)}>✕</button>
          </li>`)}
        <li class="muted note">Conversations are kept in this browser.</li>
      </ul>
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
          ${shown.map((one, at) => one.role === "user"
            ? html`<${Question} key="${chat.id}/${at}" message=${one} busy=${Boolean(writing)} onEdit=${say(at)} />`
            : html`<${Answer} key="${chat.id}/${at}" message=${one} busy=${Boolean(writing)} onRetry=${at === shown.length - 1 && (() => reply(chat.messages.slice(0, at)))} onRate=${!me.nobody && ((rating) => setRated({ at, rating }))} />`)}
        </div>
        <div role="status">
          <${Serving} serving=${serving} waiting=${writing && !writing.content} />
          <${Failure} error=${full && "this browser's storage is full, so this conversation is not kept: delete old ones"} />
        </div>
        ${serving.thinking_switch && html`
          <label class="check start muted note">
            <input type="checkbox" checked=${Boolean(chat.think)} onChange=${(event) => change({ think: event.target.checked })} />Think first (slower)
          </label>`}
        <${Composer} key=${chat.id} label="Your message" initial=${unsent.get(slot)} onText=${(text) => unsent.set(slot, text)} action="Send" cancel="Stop" disabled=${Boolean(writing)} onCancel=${writing && (() => stop.current.abort())} onSubmit=${say(chat.messages.length)} />
      </div>
      ${rated && html`<${Rating} me=${me} rating=${rated.rating} messages=${promptOf(chat, chat.messages.slice(0, rated.at + 1))} onClose=${onRated} />`}
    </div>`;
}
