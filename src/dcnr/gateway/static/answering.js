// The running answer of a conversation, which outlasts its view and its tab. It is a storage item beside the
// conversation, which only changes when the answer ends. One tab has a lease on the item, and streams into it.
// The others show it, and one of them asks anew if the lease expires.
//
// The item, a run, has the `question`, its index `at`, further `fields` of the request, the `answer` so far, the time
// `movedMs` at which that has last grown, and the error that it `waitsAfter`. If it succeeds, it `replaces` those texts
// of the messages from `at` on, and deletes their `drafts`. A run with the field `guess` replaces no message: it
// becomes the `explanation` of the question's answer.

import { complete, EMPTY } from "./completion.js";
import { announce, conversationOf, runItem, update, updateMessage, useChanges } from "./conversations.js";
import { draftItem, storage } from "./drafts.js";
import { reasonOf } from "./failures.js";
import { key } from "./live.js";
import { useEffect, useState } from "./vendor/htm-preact.js";

const RENEWAL_MS = 1000;
const LEASE_MS = 5000;

// The runs of this tab, by their items.
const leases = new Map();
// The error that has ended a run whose conversation has kept its earlier messages, by the run's item.
const failures = new Map();

export const hasText = (answer) => Boolean(answer.content || answer.reasoning);
const textsFrom = (chat, at) => chat.messages.slice(at).map(({ content }) => content);
const turnOf = ({ question, answer }) => [{ role: "user", content: question }, answer];
const explains = (run) => Boolean(run.fields?.guess);
const runOf = (item) => leases.get(item)?.run ?? storage.get(item);
const isExpired = ({ renewedMs }) => Math.abs(Date.now() - renewedMs) > LEASE_MS;

// Ends a run with its last `answer`. One that was stopped or has failed replaces nothing that the person had.
function conclude(me, id, run, answer) {
  const { at, question, replaces, drafts } = run;
  const [item, edit] = [runItem(me, id), draftItem(me, `${id}/${at}/text`)];
  const turn = turnOf({ question, answer });
  leases.get(item)?.end();
  if (explains(run)) {
    const explanation = hasText(answer) || answer.ended !== "stopped" ? answer : undefined;
    updateMessage(me, id, at + 1, { content: replaces[1] }, (explained) => ({ ...explained, explanation }));
  } else if ((answer.reason || answer.ended === "stopped") && replaces.slice(1).some(Boolean)) {
    if (question !== replaces[0]) storage.set(edit, question);
    if (answer.reason) failures.set(item, { reason: answer.reason, message: answer.error });
  } else
    update(me, id, (chat) => {
      // What another tab has written meanwhile stays.
      if (JSON.stringify(textsFrom(chat, at)) !== JSON.stringify(replaces))
        return { messages: [...chat.messages, ...turn] };
      for (const draft of drafts) storage.set(draft);
      return { messages: [...chat.messages.slice(0, at), ...turn] };
    });
  storage.set(item);
  announce();
}

// This tab's lease on the run of the conversation `id`.
class Lease {
  constructor(me, id, run) {
    Object.assign(this, { me, id, item: runItem(me, id), key: key.get(), request: new AbortController() });
    this.run = { ...run, holder: Math.random(), movedMs: Date.now(), waitsAfter: null };
    this.timer = setInterval(() => this.renew(), RENEWAL_MS);
    leases.set(this.item, this);
    this.store(Date.now());
  }

  store(renewedMs) {
    storage.set(this.item, { ...this.run, renewedMs });
  }

  // Another tab may have stopped the run, taken it over, or deleted its conversation.
  isHeld() {
    return storage.get(this.item)?.holder === this.run.holder && key.get() === this.key;
  }

  renew() {
    if (!this.isHeld()) this.end();
    // A hidden page repeats no request, so it leaves the run to a visible one.
    else if (!(document.hidden && this.run.waitsAfter)) this.store(Date.now());
  }

  end() {
    clearInterval(this.timer);
    this.request.abort();
    if (leases.get(this.item) === this) leases.delete(this.item);
    announce();
  }

  change(changes) {
    this.run = { ...this.run, ...changes };
    announce();
  }

  // The text of a broken attempt stays until the next one has some.
  onAnswer(answer) {
    if (hasText(answer)) this.change({ answer, movedMs: Date.now(), waitsAfter: null });
    else if (!hasText(this.run.answer)) this.change({ answer });
  }

  async stream() {
    const { at, question, fields } = this.run;
    const chat = conversationOf(this.me, this.id);
    const messages = [...chat.messages.slice(0, at), { role: "user", content: question }];
    const answer = await complete(chat, messages, fields, {
      signal: this.request.signal,
      onAnswer: (partial) => this.onAnswer(partial),
      onBreak: (error) => this.change({ waitsAfter: { reason: reasonOf(error), message: error.message } }),
    }).catch((error) => ({ ...this.run.answer, error: error.message, reason: reasonOf(error) }));
    if (this.isHeld() && !this.request.signal.aborted) conclude(this.me, this.id, this.run, answer);
    else this.end();
  }
}

// After a reload, the page need not wait for its own leases to expire.
addEventListener("pagehide", () => {
  for (const lease of [...leases.values()]) {
    if (lease.isHeld()) lease.store(0);
    lease.end();
  }
});

// Has the model answer `question` in place of the messages of `chat` from the index `at` on, as the person has seen
// them. Without `at`, it follows the last one. Returns false if the conversation has a running answer, or is gone.
export function startAnswer(me, chat, { question, at, fields, drafts = [] }) {
  const [item, stored] = [runItem(me, chat.id), conversationOf(me, chat.id)];
  if (!stored || runOf(item)) return false;
  const isAppended = at === undefined;
  const run = { question, fields, drafts, answer: EMPTY, at: at ?? stored.messages.length };
  run.replaces = isAppended ? [question, ""] : textsFrom(chat, at);
  failures.delete(item);
  // The run comes first, so that no tab sees the empty answer without it.
  const lease = new Lease(me, chat.id, run);
  if (isAppended) update(me, chat.id, ({ messages }) => ({ messages: [...messages, ...turnOf(run)] }));
  lease.stream();
  announce();
  return true;
}

// The messages of a conversation with its `run` in them. A retried answer stays until the new one has text.
function shownMessages({ messages }, run) {
  const earlier = messages[run.at + 1];
  if (explains(run)) {
    const explanation = { ...run.answer, writing: true };
    return messages.map((message) => (message === earlier ? { ...message, explanation } : message));
  }
  const staysOnScreen = earlier?.content && run.question === run.replaces[0] && !hasText(run.answer);
  const answer = staysOnScreen ? { ...earlier, explanation: undefined, superseded: true } : run.answer;
  return [...messages.slice(0, run.at), ...turnOf({ ...run, answer: { ...answer, writing: true } })];
}

// Returns the `run` of the open conversation, if it has one, a function to `stop` that, and the `messages` to show.
// `failed` is the error of a run that has left the conversation as it was.
export function useAnswer(me, chat) {
  const [, redraw] = useState();
  const item = runItem(me, chat.id);
  const run = runOf(item);
  useChanges(() => redraw({}));
  useEffect(() => {
    if (!run) return;
    function takeOver() {
      const stored = storage.get(item);
      const isAbandoned = stored && !leases.has(item) && isExpired(stored);
      if (isAbandoned && !document.hidden && conversationOf(me, chat.id)) new Lease(me, chat.id, stored).stream();
      redraw({}); // The page shows how long the answer has not moved.
    }
    const timer = setInterval(takeOver, RENEWAL_MS);
    takeOver();
    return () => clearInterval(timer);
  }, [item, Boolean(run)]);
  function stop() {
    const newest = storage.get(item) && runOf(item);
    if (newest) conclude(me, chat.id, newest, { ...newest.answer, ended: "stopped" });
  }
  return { run, stop, messages: run ? shownMessages(chat, run) : chat.messages, failed: !run && failures.get(item) };
}
