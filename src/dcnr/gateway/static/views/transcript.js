// The scrolling list of a conversation's messages on the chat page.
import { t } from "../texts.js";
import { html, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { Answer, Question } from "./messages.js";

const AT_END_PX = 40;

// The scroll position that follows new text: the end, unless the sources would push the last answer out of sight.
function endOf(log) {
  const end = log.scrollHeight - log.clientHeight;
  const sources = log.querySelector(".message:last-child .sources");
  if (!sources) return end;
  const top = log.scrollTop + sources.getBoundingClientRect().top - log.getBoundingClientRect().top;
  return Math.min(end, top - log.clientHeight / 3);
}

// `id`: that of the conversation. `first`: the index of the oldest message that the model sees. `following`: a ref that
// says whether the list scrolls along with new text, which it does until the person scrolls away from its end.
// `children` are shown while there are no messages.
export function Transcript({ me, id, messages, first, writing, following, onRedo, onRate, children }) {
  const log = useRef();
  useLayoutEffect(() => {
    if (following.current) log.current.scrollTo(0, endOf(log.current));
  }, [id, messages.length, writing]);
  function onScroll({ target }) {
    following.current = endOf(target) - target.scrollTop < AT_END_PX;
  }
  function entry(message, at) {
    const common = { me, message, key: `${id}/${at}`, draft: `${id}/${at}/text`, busy: Boolean(writing) };
    if (message.role !== "user") {
      const rate = !me.nobody && ((rating) => onRate({ at, rating }));
      return html`
        <${Answer}
          ...${common}
          question=${messages[at - 1].content}
          isLast=${at === messages.length - 1}
          onRedo=${(fields) => onRedo(at, { fields })}
          onRate=${rate}
        />`;
    }
    return html`
      ${at === first && html`<p class="forgotten muted note">${t("chat.memory")}</p>`}
      <${Question} ...${common} onEdit=${(question) => onRedo(at, { question })} />`;
  }
  return html`
    <div
      class="messages"
      ref=${log}
      role="log"
      aria-label=${t("chat.log")}
      aria-busy=${String(Boolean(writing))}
      tabindex="0"
      onScroll=${onScroll}
    >
      ${!messages.length && children}
      ${messages.map(entry)}
    </div>`;
}
