// The conversations of the chat page, which stay in this browser's local storage, one item each, and their export file.

import { draftsOf, orNull, storage, useDraft, useOtherTabs } from "./drafts.js";
import { t } from "./texts.js";
import { useLayoutEffect, useState } from "./vendor/htm-preact.js";

const FORMAT = "dcnr-conversations";
// The types of the fields that an import takes. An answer's `first` is the index of the oldest message that the model
// saw.
const OF_A_CHAT = {
  title: "string",
  system: "string",
  temperature: "number",
  think: "boolean",
  documents: "boolean",
  at: "number",
};
const OF_A_MESSAGE = {
  role: "string",
  content: "string",
  reasoning: "string",
  note: "string", // What version 0.6.0 showed below an answer.
  ended: "string", // Why an answer is not whole: "stopped" or "length".
  caveat: "string", // What its search lacked: "indexing" or "no_room".
  error: "string",
  reason: "string",
  rating: "string",
  submission: "string", // The id under which its rating was submitted.
  check: "object", // The verdict that followed an answer in version 0.6.0.
  first: "number",
  passages: "object",
  excerpts: "object",
  citations: "object",
  quotation: "object",
  type: "string",
  setting: "object",
  correction: "object",
  leadIn: "string",
  quotes: "object",
  explanation: "object", // The model's own words below its quotes, as a message.
};

const stored = (prefix) =>
  storage
    .names(prefix)
    .map(storage.get)
    .filter((chat) => Array.isArray(chat?.messages));

const CHATS = "dcnr-chat/";
const prefixOf = (me) => `${CHATS}${me.person ?? "gateway"}/`;
export const conversationsOf = (me) => stored(prefixOf(me));
export const conversationOf = (me, id) => storage.get(prefixOf(me) + id);
// The storage item of a conversation's running answer.
export const runItem = (me, id) => `dcnr-answer/${me.person ?? "gateway"}/${id}`;
// The number of conversations that others have left in this browser.
export const othersConversations = (me) => stored(CHATS).length - conversationsOf(me).length;

// A new conversation with the settings of `like`. A `temperature` of null is the model's own.
const newChat = (like) => ({
  id: `${Date.now()}-${Math.random().toString(36).slice(2)}`,
  model: "current",
  system: like?.system ?? "",
  temperature: like?.temperature ?? null,
  think: like?.think ?? false,
  messages: [],
});

const changes = new EventTarget();
// Tells this tab's views of a change of a running answer, or of the conversation in a storage `item`. The browser only
// tells the other tabs.
export const announce = (item) => changes.dispatchEvent(Object.assign(new Event("change"), { key: item }));

// Calls `onChange` after `announce`, and after another tab's change of the storage. Its event has the item as `key`.
export function useChanges(onChange) {
  useOtherTabs(onChange);
  useLayoutEffect(() => {
    changes.addEventListener("change", onChange);
    return () => changes.removeEventListener("change", onChange);
  });
}

// Without a `chat`, it deletes the conversation.
function put(me, id, chat) {
  storage.set(prefixOf(me) + id, chat);
  announce(prefixOf(me) + id);
}

// Gives a conversation the fields that `change` returns for it as it is stored now: another tab may have changed what
// this one shows. A deleted conversation stays deleted.
export function update(me, id, change) {
  const chat = conversationOf(me, id);
  if (chat) put(me, id, { ...chat, at: Date.now(), ...change(chat) });
}

// Gives the message with the index `at` the result of `change`, unless it is no longer the one that was `seen`.
export function updateMessage(me, id, at, seen, change) {
  const isSeen = (message, place) => place === at && message.content === seen.content;
  update(me, id, ({ messages }) => ({
    messages: messages.map((message, place) => (isSeen(message, place) ? change(message) : message)),
  }));
}

// Returns a person's conversations, the newest first.
function useStored(me) {
  const read = () => conversationsOf(me).sort((a, b) => b.at - a.at);
  const [chats, setChats] = useState(read);
  // The key is null if the storage was cleared.
  useChanges(({ key }) => (key === null || key?.startsWith(CHATS)) && setChats(read()));
  return chats;
}

// Returns a person's `chats`, the open `chat`, and the functions that change them. A new conversation (`isNew`) is only
// a draft of its settings, until `begin` is called for its first message.
export function useConversations(me) {
  const chats = useStored(me);
  const [fresh, setFresh] = useState(() => newChat(chats[0]));
  const [blank, setBlank] = useDraft(me, "new/settings", fresh);
  const openItem = `dcnr-open/${me.person}`;
  const [id, setId] = useState(orNull(() => sessionStorage.getItem(openItem)) ?? chats[0]?.id);
  const chat = chats.find((one) => one.id === id) ?? blank;
  const isNew = chat === blank;
  useLayoutEffect(() => void orNull(() => sessionStorage.setItem(openItem, chat.id)), [chat.id]);

  const add = (added) => put(me, added.id, { at: Date.now(), ...added });
  const change = (fields) => (isNew ? setBlank({ ...chat, ...fields }) : update(me, chat.id, () => fields));
  const rename = (chosen, title) => update(me, chosen, ({ at }) => ({ title, at }));
  // Opens the conversation with the id `chosen`, or without one a new conversation.
  function open(chosen) {
    if (chosen === undefined) setFresh(newChat(chat));
    setId(chosen);
  }
  function begin() {
    if (!conversationOf(me, chat.id)) add(chat);
    setId(chat.id);
    setBlank();
    setFresh(newChat(chat));
  }
  function erase(chosen) {
    const drafts = draftsOf(me, `${chosen}/`);
    if (!confirm(drafts.some(storage.get) ? t("chats.confirm_delete_unsent") : t("chats.confirm_delete"))) return;
    for (const item of [...drafts, runItem(me, chosen)]) storage.set(item);
    put(me, chosen);
  }
  return { chats, chat, isNew, add, rename, change, open, begin, erase };
}

// Returns the items of the drafts that go if a conversation is asked again from the message `at` on. If typed text
// would be lost, that needs consent: without it, it returns null.
export function draftsToDiscard(me, chat, at) {
  const drafts = chat.messages.flatMap((_, place) => (place >= at ? draftsOf(me, `${chat.id}/${place}/`) : []));
  const last = chat.messages.at(-1);
  const ownAnswer =
    [last.rating, last.explanation?.rating].includes("better") ||
    draftsOf(me, `${chat.id}/${chat.messages.length - 1}/`).length > 0;
  const loss = at + 2 < chat.messages.length ? t("chat.lose_messages") : ownAnswer && t("chat.lose_answer");
  return loss && !confirm(loss) ? null : drafts;
}

function fieldsOf(given, types, where) {
  const names = Object.keys(types).filter((name) => (given?.[name] ?? null) !== null);
  const wrong = names.find((name) => typeof given[name] !== types[name]);
  if (wrong) throw new Error(`${where}: expected "${wrong}" to be of type ${types[wrong]}`);
  return Object.fromEntries(names.map((name) => [name, given[name]]));
}

const isListOf = (list, isEntry) => Array.isArray(list) && list.every(isEntry);
const hasSpans = (one) => isListOf(one?.spans, (span) => isListOf(span, Number.isInteger));
const hasTexts = (one, ...names) => names.every((name) => typeof one[name] === "string");

function checkedMessage(given, at, where) {
  const message = fieldsOf(given, OF_A_MESSAGE, where);
  const { content, first = 0, passages = [], excerpts, citations = [], setting, correction } = message;
  const role = at % 2 ? "assistant" : "user";
  if (message.role !== role || content === undefined)
    throw new Error(`${where}: expected the "role" ${role} and a "content"`);
  if (first % 2 !== 0 || first < 0 || first > at)
    throw new Error(`${where}: expected "first" to be the index of an earlier question`);
  if (!isListOf(passages, (id) => typeof id === "string" && /^[\w-]+$/.test(id)))
    throw new Error(`${where}: expected "passages" to be a list of ids`);
  const isExcerpt = (one) => hasSpans(one) && hasTexts(one, "date");
  if (excerpts && !(isListOf(excerpts, isExcerpt) && excerpts.length === passages.length))
    throw new Error(`${where}: expected "excerpts" to have "spans" and a "date" for each passage`);
  if (!isListOf(citations, hasSpans)) throw new Error(`${where}: expected "citations" to be a list with "spans"`);
  if (message.quotation && !isListOf(message.quotation.passages, hasSpans))
    throw new Error(`${where}: expected "quotation" to have "passages" with "spans"`);
  if (setting && !hasTexts(setting, "community", "today", "instructions"))
    throw new Error(`${where}: expected "setting" to have "community", "today" and "instructions"`);
  if (correction && !hasTexts(correction, "question", "date"))
    throw new Error(`${where}: expected "correction" to have a "question" and a "date"`);
  const isQuote = (quote) =>
    isListOf(quote?.passages, (part) => hasSpans(part) && hasTexts(part, "id")) &&
    (Object.keys(quote).length === 1 || (quote.passages.length && hasTexts(quote, "text", "label", "date")));
  if (!isListOf(message.quotes ?? [], isQuote))
    throw new Error(`${where}: expected "quotes" with a "text", a "label", a "date" and "passages"`);
  if (message.explanation) message.explanation = checkedMessage(message.explanation, at, `${where}, explanation`);
  return message;
}

// A conversation as it is in a file. It has no id there, so an import cannot replace one.
function portable(chat, index) {
  const where = `conversation ${index + 1}`;
  if (!Array.isArray(chat?.messages) || chat.messages.length % 2)
    throw new Error(`${where}: expected "messages", a list of questions with their answers`);
  return {
    ...fieldsOf(chat, OF_A_CHAT, where),
    messages: chat.messages.map((one, at) => checkedMessage(one, at, `${where}, message ${at + 1}`)),
  };
}

export const exported = (chats) => JSON.stringify({ format: FORMAT, conversations: chats.map(portable) }, null, 2);

// Returns the conversations in an export `file` that `chats` lacks, and how many others it has. Throws an error that
// says what is wrong.
export async function imported(file, chats) {
  const content = await new Response(file).json().catch(() => null);
  if (content?.format !== FORMAT || !Array.isArray(content.conversations))
    throw new Error(`the file is ${content ? "not an export of this page" : "not JSON, or incomplete"}`);
  const textOf = (chat) => JSON.stringify([chat.title, chat.system, chat.messages.map((one) => one.content)]);
  const present = new Set(chats.map(textOf));
  const added = content.conversations
    .map((chat, index) => ({ ...newChat(), ...portable(chat, index) }))
    .filter((chat) => !present.has(textOf(chat)));
  return [added, content.conversations.length - added.length];
}
