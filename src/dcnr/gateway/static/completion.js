// Gets one answer: shows what the search quotes, and streams the completion.

import { failure, reasonOf } from "./failures.js";
import { ask, events, streamed } from "./live.js";
import { joined, withQuotes } from "./quotes.js";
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

// An earlier turn, as the person has read it.
const turnOf = ({ role, content, explanation }) => ({
  role,
  content: explanation?.content ? `${content}\n\n${explanation.content}` : content,
});

// Returns the reply of the search. If that fails, the completion says why.
function search(messages, signal) {
  const searching = following(signal);
  setTimeout(() => searching.abort(), SILENCE_MS);
  return ask("api/v1/search", { body: { messages, excerpts: true, limit: 1 }, signal: searching.signal })
    .then((reply) => reply.json())
    .catch(() => ({}));
}

// Returns the answer that the search's quotes are by themselves.
function searchedAnswer({ lead_in: leadIn, quotes, sources, indexing }) {
  const quotation = { passages: quotes.flatMap(({ passages }) => passages), cut: quotes.at(-1).cut };
  const answer = { ...EMPTY, ...referencesOf(sources), type: "documents", leadIn, quotation };
  return withQuotes(indexing ? { ...answer, caveat: "indexing" } : answer, quotes);
}

// Returns the answer that the first `chunk` of a stream begins. `found`: the reply of the search.
function begun({ sources = [], answer_type: type, setting, correction, generated, lead_in: leadIn, quotes }, found) {
  const answer = { ...EMPTY, type, setting };
  if (correction) answer.correction = { question: correction.question, date: correction.date };
  if (found.indexing) answer.caveat = "indexing";
  if (generated && !sources.length && found.sources?.length) answer.caveat = "no_room";
  // Where there are no documents, the answer gets no list of passages, not even an empty one.
  else if (sources.length || found.documents) Object.assign(answer, referencesOf(sources));
  if (!quotes?.length) return answer;
  return withQuotes({ ...answer, leadIn }, joined(found.quotes ?? [], quotes));
}

// Returns `answer` with what one `chunk` of the stream adds.
function extended(answer, { choices, citations, quotation }) {
  const { content = "", reasoning = "" } = choices[0].delta;
  const next = { ...answer };
  if (!answer.quotes) next.content += content;
  if (reasoning) next.reasoning = (answer.reasoning ?? "") + reasoning;
  if (citations) next.citations = citations;
  if (quotation) next.quotation = quotation;
  return next;
}

// Streams the answer to `messages` into `onAnswer`, and returns it. `fields`: further ones of the request. After a
// failure that passes, `onBreak` gets its error, and the answer begins anew. Other failures are thrown, unless
// the search has quoted something: that is then the answer, and no machine is awaited.
export async function complete(chat, messages, fields, { signal, onAnswer, onBreak }) {
  const prompt = promptOf(chat, messages);
  const turns = prompt.filter(({ role }) => role !== "system");
  const body = {
    model: chat.model,
    messages: prompt.map(turnOf),
    temperature: chat.temperature,
    chat_template_kwargs: { enable_thinking: Boolean(chat.think) },
    truncation: "auto",
    stream: true,
    [chat.documents === false && !fields?.guess ? "community_prompt" : "search_documents"]: true,
    ...fields,
  };
  const found = body.search_documents ? await search(body.messages, signal) : {};
  const searched = found.quotes?.length && !body.guess ? searchedAnswer(found) : null;
  onAnswer(searched ?? EMPTY);
  async function read(response) {
    let answer, finish;
    for await (const chunk of events(response)) {
      if (chunk.error) throw chunk.error;
      answer = extended(answer ?? begun(chunk, found), chunk);
      if (chunk.omitted_messages) answer.first = messages.indexOf(turns[chunk.omitted_messages]);
      finish = chunk.choices[0].finish_reason;
      onAnswer(answer);
    }
    if (!finish) throw failure("broken_stream");
    return finish === "length" ? { ...answer, ended: "length" } : answer;
  }
  if (searched) return streamed("v1/chat/completions", { body, signal }, read).catch(() => searched);
  return streamed("v1/chat/completions", { body, signal, isAwaited, onBreak }, read);
}
