// Review of other people's submissions, one at a time, with the keyboard.
import { html, useEffect, useLayoutEffect, useState } from "../vendor/htm-preact.js";
import { send, useAction } from "../live.js";
import { Card, Empty, Failure } from "../parts.js";
import { Example } from "../sharing.js";
import { Waits } from "../standbys.js";
import { count, number } from "../words.js";

// Label, and the verdict that is sent, by key.
const VERDICTS = { a: ["Approve", true], r: ["Reject", false], s: ["Skip", null] };

export const Review = ({ me }) => (me.waits_for ? html`<${Waits} me=${me} what="Review" />` : html`<${Queue} me=${me} />`);

function Queue({ me }) {
  const [queue, setQueue] = useState(null);
  const shown = queue?.next;
  const [judge, { busy, error }] = useAction(async (approve) => {
    const verdict = typeof approve === "boolean" && { submission: shown.id, approve };
    setQueue(await send("api/v1/review", { ...verdict, after: shown?.number ?? 0 }));
  });
  useEffect(() => void judge(), []);
  useLayoutEffect(() => {
    function press({ key, repeat, ctrlKey, metaKey, altKey }) {
      const verdict = Object.hasOwn(VERDICTS, key.toLowerCase()) && VERDICTS[key.toLowerCase()];
      if (verdict && shown && !(repeat || ctrlKey || metaKey || altKey)) judge(verdict[1]);
    }
    addEventListener("keydown", press);
    return () => removeEventListener("keydown", press);
  });
  const needed = queue?.approvals ?? me.approvals;
  const nothing = !needed ? "Examples need no review here." : queue?.waiting ? `You have skipped ${number(queue?.waiting)}.` : "Nothing waits for your review.";
  return html`
    <${Card} title="Review" aside=${queue && html`<span class="muted" role="status">${number(queue.waiting)} waiting</span>`}>
      ${shown
        ? html`
          <p class="muted">${shown.example?.chosen ? "Should the model learn the good answer, and any earlier ones?" : "Do you agree that this answer is bad?"} An example needs ${count(needed, "approval")}.</p>
          <${Example} example=${shown.example} />
          <div class="row verdicts">
            ${Object.entries(VERDICTS).map(([key, [text, approve]]) => html`
              <button class=${approve ? "" : "quiet"} aria-disabled=${String(busy)} aria-keyshortcuts=${key} onClick=${() => judge(approve)}>${text} <kbd aria-hidden="true">${key.toUpperCase()}</kbd></button>`)}
          </div>`
        : html`<${Empty}>${queue ? nothing : "Loading…"}<//>${queue && needed > 0 && html`<button class="quiet start" onClick=${() => judge()}>Look again</button>`}`}
      <${Failure} error=${error} />
    <//>`;
}
