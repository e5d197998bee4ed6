// A person's own submissions: writing, uploading and withdrawing them, and the consent to be named.

import { useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { ask, key, send, useAction } from "../live.js";
import { Card, Empty } from "../parts.js";
import { Sharing, thanks } from "../sharing.js";
import { Passages } from "../sources.js";
import { Waits } from "../standbys.js";
import { keptBy, Submission, usePages } from "../submissions.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { bytes, number } from "../words.js";

const WITHDRAW =
  "The text is deleted, also from the community's copies. " +
  "Datasets that were already made for training keep it, and trained weights keep what they learned.";

// Returns the `examples` that the gateway reads from a file, and its `notes` about them. Nothing is stored.
async function preview(me, file) {
  if (file.size > me.batch_bytes)
    throw new Error(
      `${file.name} has ${bytes(file.size)}, and at most ${bytes(me.batch_bytes)} are possible: divide it`,
    );
  const response = await ask(`api/v1/submissions/preview?name=${encodeURIComponent(file.name)}`, { body: file });
  return response.json();
}

const FileField = ({ me, busy, onChange }) => html`
  <label class="field">
    Or upload a file
    <input type="file" accept=".csv,.tsv,.txt,.json,.jsonl,.ndjson" disabled=${busy} onChange=${onChange} />
  </label>
  <p class="muted note">
    CSV with the columns Question and Answer, or JSON Lines with messages. Up to ${number(me.batch_examples)} examples
    and ${bytes(me.batch_bytes)} at once, each of at most ${bytes(me.example_bytes)}.
  </p>`;

// The form for a new example, or for a new version of the submission `editing`. `onDone` says that it is submitted, or
// given up.
function Writing({ me, editing, onDone }) {
  const [offer, setOffer] = useState(null);
  const [said, setSaid] = useState("");
  const old = editing?.example ?? { prompt: [{ content: "" }], chosen: "" };
  const before = { question: old.prompt.at(-1).content, answer: old.chosen };
  const [draft, setDraft] = useDraft(me, `example/${editing?.id ?? "new"}`, before);
  const type = ({ target }) => {
    setDraft({ ...draft, [target.name]: target.value });
    setSaid("");
  };
  function write(event) {
    event.preventDefault();
    const [content, chosen] = [draft.question.trim(), draft.answer.trim()];
    if (content === before.question.trim() && chosen === before.answer)
      return setSaid("Nothing has changed yet: edit the question or the answer first.");
    setOffer({
      typed: true,
      examples: [{ ...old, prompt: [...old.prompt.slice(0, -1), { role: "user", content }], chosen }],
    });
  }
  useEffect(() => editing && document.querySelector("textarea[name=answer]").focus(), [editing]);
  const [upload, { busy, error }] = useAction(async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    setOffer(await preview(me, file));
  });
  const [close, closing] = useAction(async (reply) => {
    setOffer(null);
    if (!reply) return;
    setSaid(thanks(reply));
    // The earlier version is only deleted once the new one is stored. If that fails, the form stays for another try.
    if (offer.typed && editing && reply.submissions[0] !== editing.id)
      await send("api/v1/submissions/withdraw", { submission: editing.id });
    if (offer.typed) setDraft();
    onDone();
  });
  function cancel() {
    if (draft !== before && !confirm("Discard your changes?")) return;
    setDraft();
    setSaid("");
    onDone();
  }
  return html`
    <${Card}
      title=${editing ? "Edit your example" : "Teach the model"}
      aside=${editing && html`<button class="quiet" onClick=${cancel}>Cancel</button>`}
    >
      ${editing?.reasons?.map((reason) => html`<p><b>Reason:</b> <bdi>${reason}</bdi></p>`)}
      ${old.passages && html`<${Passages} example=${old} />`}
      <form class="column" onSubmit=${write}>
        <label class="field">
          Question<textarea name="question" rows="2" required value=${draft.question} onInput=${type} />
        </label>
        <label class="field">
          Good answer<textarea name="answer" rows="3" required value=${draft.answer} onInput=${type} />
        </label>
        <button class="start">Preview</button>
      </form>
      <${Failure} error=${error || closing.error} /><p role="status">${said}</p>
      <${FileField} me=${me} busy=${busy} onChange=${upload} />
      ${
        offer &&
        html`
          <${Sharing} me=${me} examples=${offer.examples} onClose=${close}>
            ${Object.entries(offer.notes ?? {}).map(
              ([heading, note]) => html`<p class="muted note">${heading}: ${note}</p>`,
            )}
          <//>`
      }
    <//>`;
}

// Says which copies of a withdrawn text remain.
const withdrawn = ({ waiting, lacking, datasets }) =>
  (waiting ? "Withdrawn at this standby. The community's store deletes its copy when it is back." : "Withdrawn.") +
  keptBy({ datasets }) +
  (lacking.length
    ? ` These standbys may keep the text until they next reach the store: ${lacking.join(", ")}. ` +
      "If examples still wait at one, withdraw them there."
    : "");

function Own({ me, changes, onEdit }) {
  const [list, end, keep] = usePages((last) => send(`api/v1/submissions?before=${last?.number ?? 0}`), [changes]);
  const [said, setSaid] = useState("");
  const [withdraw, { busy, error }] = useAction(async (one) => {
    const what = one
      ? `this ${one.document ? "document" : "example"}`
      : `all ${number(list.total)} of your examples and documents`;
    if (!confirm(`Withdraw ${what}? ${WITHDRAW}`)) return;
    setSaid(withdrawn(await send("api/v1/submissions/withdraw", one ? { submission: one.id } : { all: true })));
    await keep(one ? list.submissions.filter(({ id }) => id !== one.id) : []);
  });
  useEffect(() => void (!me.waits_for && list?.submissions.some((one) => one.status === "waiting") && keep([])), [me]);
  const all =
    list?.total > 1 && html`<button class="quiet" disabled=${busy} onClick=${() => withdraw()}>Withdraw all</button>`;
  const actions = (one) => html`
    ${
      one.example &&
      one.status !== "approved" &&
      !one.unanswered &&
      html`<button class="quiet" onClick=${() => onEdit({ ...one })}>Edit and submit again</button>`
    }
    <button class="quiet" disabled=${busy} onClick=${() => withdraw(one)}>Withdraw</button>`;
  const kinds = list?.submissions.some((one) => one.document) ? "examples and documents" : "examples";
  return html`
    <${Card} title="Your ${kinds}${list?.total ? ` (${number(list.total)})` : ""}" aside=${all}>
      <${Failure} error=${error} /><p role="status">${said}</p>
      ${list?.total === 0 && html`<${Empty}>You have submitted none.<//>`}
      ${list?.submissions.map((one) => html`<${Submission} key=${one.id} one=${one} actions=${actions(one)} />`)}${end}
    <//>`;
}

function Profile({ me }) {
  const [named, setNamed] = useState(me.named);
  const [agree, { error }] = useAction(async ({ target: { checked } }) => {
    setNamed(checked);
    try {
      me.named = (await send("api/v1/me/consent", { named: checked })).named;
    } finally {
      setNamed(me.named);
    }
  });
  function signOut() {
    const warning =
      "You need your personal link to come back. Conversations stay in this browser unless you delete them first.";
    if (!confirm(`${warning} Sign out?`)) return;
    key.set("");
    location.replace(location.pathname);
  }
  return html`
    <${Card}
      title="You: ${me.name}"
      aside=${key.get() && html`<button class="quiet" onClick=${signOut}>Sign out</button>`}
    >
      <label class="check">
        <input type="checkbox" checked=${named} disabled=${Boolean(me.waits_for)} onChange=${agree} /> Name me and my
        machines on the pages of releases and in their model cards. Cards that were already exported do not change.
      </label>
      <${Waits} me=${me} what="Changing this" /><${Failure} error=${error} />
    <//>`;
}

export function Examples({ me }) {
  const [changes, setChanges] = useState(0);
  const [editing, setEditing] = useState();
  function done() {
    setEditing();
    setChanges(changes + 1);
  }
  return html`
    <${Writing} me=${me} editing=${editing} onDone=${done} />
    <${Profile} key=${`${me.waits_for}`} me=${me} /><${Own} me=${me} changes=${changes} onEdit=${setEditing} />`;
}
