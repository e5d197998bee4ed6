// Gets the model's answer in a conversation: searches the documents, streams the completion, and saves the result.

import { failure, reasonOf } from "./failures.js";
import { ask, events, streamed } from "./live.js";
import { resumed } from "./resuming.js";
import { referencesOf } from "./sources.js";
import { t } from "./texts.js";
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";

const EMPTY = { role: "assistant", content: "" };
const INTERRUPTED = t("answer.interrupted");
const NO_ROOM = t("answer.no_room");

// The messages that the model gets: the system prompt, and no question whose answer has failed, because templates want
// roles to alternate.
export const promptOf = (chat, messages) => [
  ...(chat.system.trim() ? [{ role: "system", content: chat.system }] : []),
  ...messages.filter((one, at) => one.content && messages[at + 1]?.content !== ""),
];

// Returns `answer` with what one `chunk` of the stream adds.
function extended(answer, chunk) {
  const { choices, sources, answer_type: type, setting, correction, citations, quotation } = chunk;
  const { content = "", reasoning = "" } = choices[0].delta;
  const next = { ...answer, content: answer.content + content };
  if (reasoning) next.reasoning = (answer.reasoning ?? "") + reasoning;
  if (type) next.type = type;
  if (setting) next.setting = setting;
  if (correction) next.correction = { question: correction.question, date: correction.date };
  if (citations) next.citations = citations;
  if (quotation) next.quotation = quotation;
  if (sources?.length === 0 && answer.passages?.length && [undefined, "guess"].includes(type))
    return { ...next, passages: undefined, excerpts: undefined, note: NO_ROOM };
  // Where there are no documents, the answer gets no list of passages, not even an empty one.
  if (sources && (sources.length || answer.passages)) return { ...next, ...referencesOf(sources) };
  return next;
}

// Streams the answer to `messages` into `show`, and returns it. `fields`: further ones of the request.
async function complete(chat, messages, fields, signal, show) {
  let answer = EMPTY;
  const prompt = promptOf(chat, messages);
  const earlier = prompt.map(({ role, content }) => ({ role, content }));
  const body = {
    model: chat.model,
    messages: earlier,
    temperature: chat.temperature,
    chat_template_kwargs: { enable_thinking: Boolean(chat.think) },
    truncation: "auto",
    stream: true,
    [chat.documents === false ? "community_prompt" : "search_documents"]: true,
    ...fields,
  };
  try {
    if (body.search_documents) {
      // The best excerpt shows before the model answers. If this search fails, the response says why.
      const search = { messages: earlier, excerpts: true };
      const found = await resumed(signal, (attempt) => ask("api/v1/search", { body: search, signal: attempt }))
        .then((reply) => reply.json())
        .catch(() => ({}));
      if (found.documents) {
        answer = { ...answer, ...referencesOf(found.sources) };
        if (found.indexing) answer.note = t("answer.indexing");
        show(answer);
      }
    }
    const turns = prompt.filter((one) => one.role !== "system");
    const unanswered = answer;
    return await streamed("v1/chat/completions", { body, signal }, async (response) => {
      let finish;
      answer = unanswered;
      for await (const chunk of events(response)) {
        if (chunk.error) throw chunk.error;
        answer = extended(answer, chunk);
        if (chunk.omitted_messages) answer.first = messages.indexOf(turns[chunk.omitted_messages]);
        finish = chunk.choices[0].finish_reason;
        show(answer);
      }
      if (!finish) throw failure("broken_stream");
      return finish === "length" ? { ...answer, note: t("answer.cut") } : answer;
    });
  } catch (error) {
    if (signal.aborted) return { ...answer, note: t("answer.stopped") };
    return { ...answer, error: error.message, reason: reasonOf(error) };
  }
}

// While an answer is written, its conversation has a placeholder with the same `asking`. Another tab may replace that.
const awaits = (chat, asking) => chat.messages.some((message) => message.asking === asking);
const withAnswer = (chat, asking, answer) => ({
  ...chat,
  messages: chat.messages.map((message) => (message.asking === asking ? answer : message)),
});

// Returns `answer`, which replaces the messages of the open `chat` and has the model answer them; `stop`, which ends
// that; and `writing`, the answer that is arriving, with the id of its conversation.
export function useAnswering({ chat, chats, save }, isOnline) {
  const [writing, setWriting] = useState(null);
  const request = useRef();
  const askedFields = useRef();
  const newest = useRef();
  newest.current = chats;
  const stop = () => request.current?.abort();
  useEffect(() => stop, []);
  const isUnwanted = writing && !chats.some((stored) => awaits(stored, writing.asking));
  useEffect(() => void (isUnwanted && stop()), [isUnwanted]);
  // A phone may discard a hidden page without a further event. The stored answer then has the fields to `resume` with.
  useLayoutEffect(() => {
    const awaiting = writing && chats.find((stored) => awaits(stored, writing.asking));
    if (!awaiting) return;
    const listening = new AbortController();
    function keep() {
      const interrupted = { ...writing, note: INTERRUPTED, resume: { ...askedFields.current } };
      save(withAnswer(awaiting, writing.asking, interrupted));
    }
    document.addEventListener("visibilitychange", () => document.hidden && keep(), { signal: listening.signal });
    addEventListener("pagehide", keep, { signal: listening.signal });
    return () => listening.abort();
  });
  useEffect(() => {
    const { resume } = chat.messages.at(-1) ?? {};
    if (resume && !writing && isOnline) answer(chat.messages.slice(0, -1), resume);
  }, [chat.id, isOnline]);

  async function answer(messages, fields) {
    const asking = Math.random();
    save({ ...chat, messages: [...messages, { ...EMPTY, note: INTERRUPTED, asking }] });
    const controller = new AbortController();
    request.current = controller;
    askedFields.current = fields;
    const show = (partial) => setWriting({ ...partial, id: chat.id, asking });
    show(EMPTY);
    const whole = await complete(chat, messages, fields, controller.signal, show);
    const kept = newest.current.find((stored) => awaits(stored, asking));
    if (kept) save(withAnswer(kept, asking, whole));
    setWriting(null);
  }
  return { answer, stop, writing };
}
