// The scrolling list of a conversation's messages on the chat page.
import { update } from "../conversations.js";
import { withoutRemoved } from "../quotes.js";
import { t } from "../texts.js";
import { html, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { Answer, Question } from "./messages.js";
import { useSubmissions } from "./rated.js";

const AT_END_PX = 40;

// The scroll position that follows new text: the end, unless quotes would push their question out of sight, or sources
// their answer.
function endOf(log) {
  const end = log.scrollHeight - log.clientHeight;
  const topOf = (element) => log.scrollTop + element.getBoundingClientRect().top - log.getBoundingClientRect().top;
  const last = log.lastElementChild;
  if (last?.querySelector(".explanation, .failure")) return end;
  if (last?.querySelector(".quotes"))
    return Math.min(end, Math.max(topOf(last.previousElementSibling), topOf(last) - log.clientHeight / 3));
  const sources = last?.querySelector(".sources");
  return sources ? Math.min(end, topOf(sources) - log.clientHeight / 3) : end;
}

// `id`: that of the conversation. `first`: the index of the oldest message that the model sees. `following`: a ref that
// says whether the list scrolls along with new text, which it does until the person scrolls away from its end.
// `run`, `failed`: those of `useAnswer`. `children` are shown while there are no messages.
export function Transcript({ me, id, messages, first, run, failed, following, onRedo, onExplain, onRate, children }) {
  const log = useRef();
  const submissions = useSubmissions(me, messages);
  const placed = useRef(); // The element with the last quotes, once the list has scrolled to them. They stay there.
  function follow() {
    const quotes = log.current?.querySelector(".message:last-child:not(:has(.explanation)) .quotes");
    const isPlaced = quotes && quotes === placed.current;
    if (following.current && !isPlaced) log.current?.scrollTo(0, endOf(log.current));
    placed.current = quotes;
  }
  useLayoutEffect(follow, [id, messages.length, run?.answer, failed]);
  // A status below the list makes it shorter.
  useLayoutEffect(() => {
    const resizes = new ResizeObserver(follow);
    resizes.observe(log.current);
    return () => resizes.disconnect();
  }, []);
  function onScroll({ target }) {
    following.current = endOf(target) - target.scrollTop < AT_END_PX;
  }
  const forget = (removed) =>
    update(me, id, (chat) => ({ ...chat, messages: chat.messages.map((message) => withoutRemoved(message, removed)) }));
  function entry(message, at) {
    const common = { me, message, key: `${id}/${at}`, busy: Boolean(run) };
    if (message.role !== "user") {
      const isLast = at === messages.length - 1;
      return html`
        <${Answer}
          ...${{ ...common, isLast, submissions }}
          draft="${id}/${at}"
          question=${messages[at - 1].content}
          failed=${isLast && failed}
          onRedo=${(fields) => onRedo(at, { fields })}
          onExplain=${() => onExplain(at)}
          onRate=${!me.nobody && ((rating, isExplanation) => onRate({ at, rating, isExplanation }))}
          onRemoved=${forget}
        />`;
    }
    return html`
      ${at === first && html`<p class="forgotten muted note">${t("chat.memory")}</p>`}
      <${Question} ...${common} draft="${id}/${at}/text" onEdit=${(edited) => onRedo(at, { edited })} />`;
  }
  return html`
    <div
      class="messages"
      ref=${log}
      role="log"
      aria-label=${t("chat.log")}
      aria-busy=${String(Boolean(run))}
      tabindex="0"
      onScroll=${onScroll}
    >
      ${!messages.length && children}
      ${messages.map(entry)}
    </div>`;
}
