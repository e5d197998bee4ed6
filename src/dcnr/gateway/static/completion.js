// Gets one answer of the model: searches the documents, and streams the completion.

import { failure, reasonOf } from "./failures.js";
import { ask, events, streamed } from "./live.js";
import { SILENCE_MS } from "./resuming.js";
import { following } from "./signals.js";
import { referencesOf } from "./sources.js";

export const EMPTY = { role: "assistant", content: "" };
// The reasons of the failures that end when a connection or a machine is back.
export const AWAITED = ["offline", "no_machine", "no_trusted_machine", "no_own_machine", "closed_questions"];

// A gateway without an orchestrator is awaited too, and so is a proxy without its gateway.
const isAwaited = (error) => AWAITED.includes(reasonOf(error)) || (error.status && reasonOf(error) === "unavailable");

// The messages that the model gets: the system prompt, and no question whose answer has failed, because templates want
// roles to alternate.
export const promptOf = (chat, messages) => [
  ...(chat.system.trim() ? [{ role: "system", content: chat.system }] : []),
  ...messages.filter((message, at) => message.content && messages[at + 1]?.content !== ""),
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
    return { ...next, passages: undefined, excerpts: undefined, caveat: "no_room" };
  // Where there are no documents, the answer gets no list of passages, not even an empty one.
  if (sources && (sources.length || answer.passages)) return { ...next, ...referencesOf(sources) };
  return next;
}

// Returns an empty answer with the best excerpts, which show before the model answers. If this search fails, the
// completion says why.
async function withExcerpts(messages, signal) {
  const searching = following(signal);
  setTimeout(() => searching.abort(), SILENCE_MS);
  const found = await ask("api/v1/search", { body: { messages, excerpts: true }, signal: searching.signal })
    .then((reply) => reply.json())
    .catch(() => ({}));
  if (!found.documents) return EMPTY;
  return { ...EMPTY, ...referencesOf(found.sources), ...(found.indexing && { caveat: "indexing" }) };
}

// Streams the answer to `messages` into `onAnswer`, and returns it. `fields`: further ones of the request. After a
// failure that passes, `onBreak` gets its error, and the answer begins anew. Other failures are thrown.
export async function complete(chat, messages, fields, { signal, onAnswer, onBreak }) {
  const prompt = promptOf(chat, messages);
  const turns = prompt.filter(({ role }) => role !== "system");
  const body = {
    model: chat.model,
    messages: prompt.map(({ role, content }) => ({ role, content })),
    temperature: chat.temperature,
    chat_template_kwargs: { enable_thinking: Boolean(chat.think) },
    truncation: "auto",
    stream: true,
    [chat.documents === false ? "community_prompt" : "search_documents"]: true,
    ...fields,
  };
  const unanswered = body.search_documents ? await withExcerpts(body.messages, signal) : EMPTY;
  onAnswer(unanswered);
  return streamed("v1/chat/completions", { body, signal, isAwaited, onBreak }, async (response) => {
    let [answer, finish] = [unanswered, null];
    for await (const chunk of events(response)) {
      if (chunk.error) throw chunk.error;
      answer = extended(answer, chunk);
      if (chunk.omitted_messages) answer.first = messages.indexOf(turns[chunk.omitted_messages]);
      finish = chunk.choices[0].finish_reason;
      onAnswer(answer);
    }
    if (!finish) throw failure("broken_stream");
    return finish === "length" ? { ...answer, ended: "length" } : answer;
  });
}
