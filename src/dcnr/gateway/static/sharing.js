// The dialog in which a person sees exactly what a submission shares and with whom, and the display of an example.

import { useWrite } from "./actions.js";
import { Attaching, Ticking, withAttached } from "./attaching.js";
import { useDraft } from "./drafts.js";
import { Failure, failure } from "./failures.js";
import { useRetrying } from "./live.js";
import { CITATION, ExampleQuotes, Passages, withoutQuotes } from "./sources.js";
import { useSubmit } from "./submitting.js";
import { rich, t } from "./texts.js";
import { html, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";

const SHOWN = 3;
const DATED_CITATION = new RegExp(` ${CITATION.source}(?: \\([^()]*\\d{4}[^()]*\\))?`, "g");
const ROLES = { system: t("settings.system"), user: t("example.question"), assistant: t("example.earlier") };

export const publicNotice = ({ chosen }) => (chosen ? t("share.public") : t("share.public_if_corrected"));

// A decline without quotes is a fixed sentence, and the community's answer is a person's. The model learns neither.
export const isLearned = ({ type, quotes }) => Boolean(quotes) || !["declined", "correction"].includes(type);

// `below` follows the text.
const Text = ({ label, tone = "", below, children }) =>
  html`<div class="said ${tone}"><b>${label}</b><p dir="auto">${children}</p>${below}</div>`;

// The answers of an example. Its quotes follow the good one, or else the bad one. Of other quotes, it has the lead-in.
function Answers({ example: { chosen, rejected, quotation, passages } }) {
  const quotes = quotation && html`<${ExampleQuotes} quotation=${quotation} />`;
  const leftOut = passages && /[:：]$/.test(rejected) && html`<p class="muted note">${t("example.left_out")}</p>`;
  const belowRejected = (!chosen && quotes) || leftOut;
  return html`
    ${rejected && html`<${Text} label=${t("example.bad")} tone="bad" below=${belowRejected}>${rejected}<//>`}
    ${chosen && html`<${Text} label=${t("example.good")} tone="good" below=${quotes}>${chosen}<//>`}`;
}

function Setting({ community, today, instructions }) {
  const lines = [community && t("example.community", { community }), t("example.date", { today }), instructions];
  return html`<${Text} label=${t("example.setting")}>${lines.filter(Boolean).join("\n")}<//>`;
}

// An example as plain text, which is what the model is trained on.
export const Example = ({ example }) =>
  example
    ? html`
      <div class="example">
        ${example.prompt.map(({ role, content }) => html`<${Text} label=${ROLES[role]}>${content}<//>`)}
        <${Passages} example=${example} hasQuotes=${Boolean(example.quotation)} />
        <${Answers} example=${example} />
        ${example.setting && html`<${Setting} ...${example.setting} />`}
      </div>`
    : html`<${Failure} error=${failure("text_lost")} />`;

function readers({ community, approvals }) {
  if (!community) return t("share.readers_without_community");
  return approvals ? t("share.readers_with_review", { community }) : t("share.readers");
}

function audienceSentence({ community }, example) {
  if (example.public) return t("share.seen_by_everybody");
  return community ? t("share.seen_by_members") : t("share.seen_by_operators");
}

// Says in one sentence who sees an example. The details are a tap away.
const Audience = ({ me, example }) => html`
  <div class="audience">
    <p>${audienceSentence(me, example)}</p>
    <details>
      <summary>${t("share.details")}</summary>
      <ul>
        ${example.public && html`<li>${publicNotice(example)}</li>`}
        <li>${rich("share.audience", { readers: readers(me) })}</li>
        <li>${rich("share.withdrawal")}</li>
        <li>${rich("share.lasting")}</li>
      </ul>
    </details>
  </div>`;

// Asks before `examples` are submitted. `children` come above them. `onClose` gets the reply, or false if the person
// has cancelled, or nothing if the browser has closed the dialog, as it does at the second Escape.
// `isCorrection`: the dialog has a field for the answer, and its preview is folded. `replaces`: the id of the
// submission whose edited version this is.
export function Sharing({ me, examples, ready = true, edited = false, isCorrection, replaces, onClose, children }) {
  const dialog = useRef();
  const [all, setAll] = useState(false);
  const more =
    !all &&
    examples.length > SHOWN &&
    html`<button class="more" onClick=${() => setAll(true)}>${t("share.all", { count: examples.length })}</button>`;
  const submitTexts = useSubmit(me);
  const [submit, { busy, error }] = useWrite(async (write) =>
    onClose(await submitTexts(write, "api/v1/submissions", { examples, edited: replaces })),
  );
  const isRetrying = useRetrying(busy);
  useLayoutEffect(() => {
    dialog.current.showModal();
    (dialog.current.querySelector("textarea") ?? dialog.current.querySelector("h2")).focus();
    dialog.current.scrollTop = 0;
  }, []);
  const cancel = () => (!edited || confirm(t("share.discard"))) && onClose(false);
  function onEscape(event) {
    event.preventDefault();
    cancel();
  }
  const preview = html`
    ${isCorrection && examples[0].passages?.length > 0 && html`<p class="muted note">${t("share.cite")}</p>`}
    <p class="muted">${t("share.preview")}</p>
    ${(all ? examples : examples.slice(0, SHOWN)).map((example) => html`<${Example} example=${example} />`)}${more}`;
  const folded = html`<details class="preview"><summary>${t("share.sources")}</summary>${preview}</details>`;
  return html`
    <dialog ref=${dialog} aria-label=${t("share.title")} onClose=${() => onClose()} onCancel=${onEscape}>
      <h2 tabindex="-1">${isCorrection ? t("share.correction") : t("share.question", { count: examples.length })}</h2>
      <div class="sheet" tabindex="0">
        ${children}
        ${isCorrection ? folded : preview}
      </div>
      <${Audience} me=${me} example=${examples[0]} />
      <${Failure} error=${error} />
      ${isRetrying && html`<p class="error" aria-live="polite">${t("share.retrying")}</p>`}
      <div class="row end">
        <button class="quiet" onClick=${cancel}>${t("common.cancel")}</button>
        <button disabled=${busy || !ready} onClick=${submit}>${t(busy ? "share.submitting" : "share.submit")}</button>
      </div>
    </dialog>`;
}

// Whether the last question of a prompt is too long for a community's answer.
const hasLongQuestion = (me, prompt) => [...prompt.at(-1).content].length > me.question_characters;

// Leaves out the oldest turns of an example until it has at most the size that the gateway accepts.
function fitted(me, example) {
  const prompt = [...example.prompt];
  const oldest = prompt[0].role === "system" ? 1 : 0;
  while (
    prompt.length > oldest + 2 &&
    new TextEncoder().encode(JSON.stringify({ ...example, prompt })).length > me.example_bytes
  )
    prompt.splice(oldest, 2);
  return { ...example, prompt };
}

// Returns `example` with the passages whose ids are `ticked` as its quotes, and with the `attached` ones. Its good
// answer cites both.
function withSources(example, ticked, attached) {
  const own = (example.passages ?? []).map((id, at) => ({ id, excerpt: example.excerpts?.[at] }));
  const quoted = own.filter(({ id, excerpt }) => excerpt && ticked.includes(id));
  const cited = withAttached(example, [...quoted, ...attached]);
  const passages = quoted
    .filter(({ id }) => cited.passages.includes(id))
    .map(({ id, excerpt }) => ({ id, spans: excerpt.spans }));
  return { ...cited, quotation: passages.length && example.chosen ? { passages } : undefined };
}

// The dialog for a better answer than `example.rejected`, which is kept as the `draft` of that name. `onClose` also
// gets the corrected example. `isBlank`: the bad answer has no words to edit. `mayBePublic`: whether the question's
// author allows that.
export function Correction({ me, draft, example, isBlank = example.quotation, mayBePublic, onClose, children }) {
  const initial = isBlank ? "" : example.rejected;
  const [better, setBetter] = useDraft(me, draft, initial);
  const [attached, setAttached] = useDraft(me, `${draft}/attached`, []);
  const [isPublic, setPublic] = useDraft(me, `${draft}/public`, example.public);
  const [ticked, setTicked] = useDraft(me, `${draft}/ticked`, []);
  const ready = !["", example.rejected.trim()].includes(better.trim());
  // A community serves no correction that nobody has reviewed.
  const isServing = mayBePublic && !(me.community && me.approvals === 0);
  const isTooLong = hasLongQuestion(me, example.prompt);
  const canBeServed = isServing && !isTooLong;
  const written = { ...example, chosen: ready ? better.trim() : "", public: canBeServed && isPublic };
  const corrected = fitted(me, withSources(written, ticked, attached));
  function attach(passages) {
    // The citations that are left from the bad answer name the wrong passages.
    if (!attached.length) setBetter(better.replace(DATED_CITATION, ""));
    setAttached(passages);
  }
  function close(reply) {
    if (reply !== undefined) for (const discard of [setBetter, setAttached, setPublic, setTicked]) discard();
    onClose(reply, corrected);
  }
  return html`
    <${Sharing} ...${{ me, ready }} examples=${[corrected]} edited=${better !== initial} isCorrection onClose=${close}>
      <p class="asked muted" dir="auto">${example.prompt.at(-1).content}</p>
      <label class="field">
        ${t("share.better")}
        <textarea rows="4" dir="auto" value=${better} onInput=${(event) => setBetter(event.target.value)} />
      </label>
      ${example.quotation && example.excerpts && html`<${Ticking} ...${{ example, ticked, setTicked }} />`}
      <${Attaching} attached=${attached} setAttached=${attach} />
      ${
        canBeServed &&
        html`
          <label class="check">
            <input type="checkbox" checked=${isPublic} onChange=${() => setPublic(!isPublic)} />
            ${t("share.make_public")}
          </label>`
      }
      ${
        isServing &&
        isTooLong &&
        html`<p class="muted note">${t("share.too_long", { most: me.question_characters })}</p>`
      }
      ${children}
    <//>`;
}

// The dialog for a rating of the last of `messages`: good, bad or better. `corrects`: the id of the person's bad
// rating of it, if there is one.
export function Rating({ me, draft, messages, rating, corrects, onClose }) {
  const { type, passages, excerpts, setting, quotation, quotes } = messages.at(-1);
  const content = withoutQuotes(messages.at(-1).content);
  const earlier = messages.slice(0, -1).filter((one, at, all) => isLearned(one) && isLearned(all[at + 1] ?? {}));
  const answers = earlier.filter((one) => one.role === "assistant");
  // Earlier answers come without their passages, so they would teach the model to cite what it has not read.
  const [whole, setWhole] = useState(
    answers.every((one) => ["good", "better"].includes(one.rating) && !one.passages?.length),
  );
  const prompt = earlier
    .filter((one, at) => whole || one.role === "system" || at === earlier.length - 1)
    .map(({ role, content }) => ({ role, content: role === "assistant" ? withoutQuotes(content) : content }));
  const example = {
    prompt,
    chosen: "",
    rejected: "",
    [rating === "good" ? "chosen" : "rejected"]: content,
    // A later question may depend on the earlier ones, so it is only public if its author chooses that.
    public: rating !== "good" && messages.length === 2 && !hasLongQuestion(me, prompt),
    setting,
    ...(passages?.length && { passages, excerpts, quotation }),
  };
  const choice =
    answers.length > 0 &&
    html`
      <label class="check">
        <input type="checkbox" checked=${whole} onChange=${() => setWhole(!whole)} /> ${t("share.include_earlier")}
      </label>`;
  if (rating === "better")
    return html`
      <${Correction}
        ...${{ me, draft, onClose }}
        example=${{ ...example, corrects }}
        isBlank=${Boolean(quotes) || type === "declined"}
        mayBePublic=${prompt.length === 1}
      >
        ${choice}
      <//>`;
  return html`
    <${Sharing} me=${me} examples=${[fitted(me, example)]} onClose=${onClose}>
      ${rating === "bad" && t("share.to_correct")}${choice}
    <//>`;
}

export function thanks(reply) {
  if (reply.private) return t("examples.still_private");
  if (!reply.new) return t("share.duplicate");
  const submitted = t(reply.approvals ? "share.submitted_for_review" : "share.submitted", { count: reply.new });
  return [submitted, reply.waiting && t("share.waits"), t("share.thanks")].filter(Boolean).join(" ");
}
