// The dialog in which a person sees exactly what a submission shares and with whom, and the display of an example.
import { html, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";
import { send, useAction } from "./live.js";
import { Failure } from "./parts.js";
import { Passages } from "./sources.js";
import { count, number } from "./words.js";

const SHOWN = 3;
const ROLES = { system: "System prompt", user: "Question", assistant: "Earlier answer" };

const Text = ({ label, tone = "", children }) => html`<div class="said ${tone}"><b>${label}</b><p dir="auto">${children}</p></div>`;

// An example as plain text, which is what the model is trained on.
export const Example = ({ example }) =>
  example
    ? html`
      <div class="example">
        ${example.prompt.map(({ role, content }) => html`<${Text} label=${ROLES[role]}>${content}<//>`)}
        <${Passages} ids=${example.passages} />
        ${example.rejected && html`<${Text} label="Bad answer" tone="bad">${example.rejected}<//>`}
        ${example.chosen && html`<${Text} label="Good answer" tone="good">${example.chosen}<//>`}
      </div>`
    : html`<p class="error">The store has lost this text.</p>`;

const Audience = ({ me }) => html`
  <ul class="audience">
    <li><b>Who sees it:</b> ${me.community
      ? `${me.approvals ? `the other people of ${me.community}, who review it without your name; ` : ""}those who run the community, who can tell that it is yours; and, once it is in a dataset, every member.`
      : "whoever runs this network or one of its machines."} Voters may be shown its question.</li>
    <li><b>You can withdraw it</b> under Examples. That deletes the text, also from the mirror.</li>
    <li><b>What withdrawal cannot undo:</b> datasets that were already frozen or exported keep it, every member can read frozen datasets, and trained weights keep what they learned.</li>
  </ul>`;

// Asks before `examples` are submitted. `children` come above them. `onClose` gets the reply, or nothing if the person has cancelled.
export function Sharing({ me, examples, ready = true, edited = false, onClose, children }) {
  const dialog = useRef();
  const [all, setAll] = useState(false);
  const more = !all && examples.length > SHOWN && html`<button class="more" onClick=${() => setAll(true)}>Show all ${number(examples.length)}</button>`;
  const [submit, { busy, error }] = useAction(async () => onClose(await send("api/v1/submissions", { examples })));
  useLayoutEffect(() => {
    dialog.current.showModal();
    (dialog.current.querySelector("textarea") ?? dialog.current.querySelector("h2")).focus();
    dialog.current.scrollTop = 0;
  }, []);
  const mayClose = () => !edited || confirm("Discard your answer?");
  return html`
    <dialog ref=${dialog} aria-label="Share" onClose=${() => onClose()} onCancel=${(event) => mayClose() || event.preventDefault()}>
      <h2 tabindex="-1">Share ${examples.length === 1 ? "this example" : count(examples.length, "example")}?</h2>
      <div class="sheet">
        ${children}
        <p class="muted">Nothing is stored until you submit. Exactly this is shared:</p>
        ${(all ? examples : examples.slice(0, SHOWN)).map((example) => html`<${Example} example=${example} />`)}${more}
      </div>
      <${Audience} me=${me} />
      <${Failure} error=${error} />
      <div class="row end">
        <button class="quiet" onClick=${() => mayClose() && onClose()}>Cancel</button>
        <button disabled=${busy || !ready} onClick=${submit}>${busy ? "Submitting…" : "Submit"}</button>
      </div>
    </dialog>`;
}

// The dialog for a rating of the last of `messages`: good, bad or better. `onClose` also gets the better answer.
export function Rating({ me, messages, rating, onClose }) {
  const [earlier, answer] = [messages.slice(0, -1), messages.at(-1).content];
  const [better, setBetter] = useState(answer);
  const [whole, setWhole] = useState(earlier.every((one) => one.role !== "assistant" || ["good", "better"].includes(one.rating)));
  const prompt = earlier.filter((one, at) => whole || one.role === "system" || at === earlier.length - 1).map(({ role, content }) => ({ role, content }));
  const ready = rating !== "better" || !["", answer.trim()].includes(better.trim());
  const example = { prompt, chosen: { good: answer, better: ready ? better : "" }[rating] ?? "", rejected: rating === "good" ? "" : answer };
  return html`
    <${Sharing} me=${me} examples=${[example]} ready=${ready} edited=${better !== answer} onClose=${(reply) => onClose(reply, better.trim())}>
      ${rating === "better" && html`<label class="field">Better answer<textarea rows="4" value=${better} onInput=${(event) => setBetter(event.target.value)} /></label>`}
      ${earlier.some((one) => one.role === "assistant") && html`
        <label class="check"><input type="checkbox" checked=${whole} onChange=${() => setWhole(!whole)} /> Include the earlier messages. The model learns their answers too.</label>`}
    <//>`;
}

export const thanks = (reply) =>
  reply.new ? `Submitted${reply.new > 1 ? ` ${count(reply.new, "example")}` : ""}${reply.approvals ? " for review" : ""}. ${reply.waiting ? "It waits at this standby until the community's store is back. " : ""}Thank you!` : "You had submitted that already.";
