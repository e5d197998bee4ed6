// The scrolling list of a conversation's messages on the chat page.
import { t } from "../texts.js";
import { html, useLayoutEffect, useRef } from "../vendor/htm-preact.js";
import { Answer, Question } from "./messages.js";
import { submissionOf, useSubmissions } from "./rated.js";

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
// `run`, `failed`: those of `useAnswer`. `children` are shown while there are no messages.
export function Transcript({ me, id, messages, first, run, failed, following, onRedo, onRate, children }) {
  const log = useRef();
  const submissions = useSubmissions(me, messages);
  const follow = () => void (following.current && log.current?.scrollTo(0, endOf(log.current)));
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
  function entry(message, at) {
    const common = { me, message, key: `${id}/${at}`, draft: `${id}/${at}/text`, busy: Boolean(run) };
    if (message.role !== "user") {
      const isLast = at === messages.length - 1;
      const rate = !me.nobody && ((rating) => onRate({ at, rating }));
      return html`
        <${Answer}
          ...${common}
          question=${messages[at - 1].content}
          isLast=${isLast}
          failed=${isLast && failed}
          submission=${submissions[submissionOf(message)]}
          onRedo=${(fields) => onRedo(at, { fields })}
          onRate=${rate}
        />`;
    }
    return html`
      ${at === first && html`<p class="forgotten muted note">${t("chat.memory")}</p>`}
      <${Question} ...${common} onEdit=${(edited) => onRedo(at, { edited })} />`;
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
