// A person's own submissions: writing, uploading and withdrawing them, and the consent to be named.

import { useWrite } from "../actions.js";
import { Confirm } from "../dialogs.js";
import { useDraft } from "../drafts.js";
import { Details, Failure } from "../failures.js";
import { ask, key, send, useAction } from "../live.js";
import { Card, Empty } from "../parts.js";
import { Sharing, thanks } from "../sharing.js";
import { Passages } from "../sources.js";
import { Waits } from "../standbys.js";
import {
  Corrections,
  checkSize,
  keptBy,
  Notice,
  Submission,
  titleOf,
  usePages,
  versionsGoing,
} from "../submissions.js";
import { t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { bytes, number } from "../words.js";
import { SignOut } from "./sign-out.js";

// Returns the `examples` that the gateway reads from a file, and its `notes` about them. Nothing is stored.
async function preview(me, file) {
  checkSize(file, me.batch_bytes);
  const response = await ask(`api/v1/submissions/preview?name=${encodeURIComponent(file.name)}`, { body: file });
  return response.json();
}

const FileField = ({ me, busy, onChange }) => html`
  <label class="field">
    ${t("examples.upload")}
    <input type="file" accept=".csv,.tsv,.xlsx,.txt,.json,.jsonl,.ndjson" disabled=${busy} onChange=${onChange} />
  </label>
  <p class="muted note">
    ${t("examples.formats", { count: me.batch_examples, size: bytes(me.batch_bytes), each: bytes(me.example_bytes) })}
  </p>`;

// How a file was read.
function Notes({ notes = {} }) {
  const lines = Object.entries(notes).map((note) => note.join(": "));
  if (!lines.length) return null;
  return html`<div class="muted note">${t("examples.notes")}<${Details} message=${lines.join("\n")} /></div>`;
}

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
    if (content === before.question.trim() && chosen === before.answer) return setSaid(t("examples.unchanged"));
    setOffer({
      typed: true,
      discardDraft: setDraft,
      replaces: editing?.id,
      examples: [{ ...old, prompt: [...old.prompt.slice(0, -1), { role: "user", content }], chosen }],
    });
  }
  useEffect(() => editing && document.querySelector("textarea[name=answer]").focus(), [editing]);
  const [upload, { busy, error }] = useAction(async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    setSaid("");
    setOffer(await preview(me, file));
  });
  const [close, closing] = useWrite(async (write, reply) => {
    setSaid(thanks(reply));
    // The earlier version is only deleted once the new one is stored. If that fails, the form stays for another try.
    if (offer.typed && editing && reply.submissions[0] !== editing.id)
      await write("api/v1/submissions/withdraw", { submission: editing.id, seen: editing.seen }).catch((error) => {
        if (!error.reply) throw error;
        setSaid(t("examples.both_stay"));
      });
    offer.discardDraft?.();
    onDone();
  });
  function onClose(reply) {
    setOffer(null);
    if (reply) close(reply);
  }
  function cancel() {
    if (draft !== before && !confirm(t("common.discard"))) return;
    setDraft();
    setSaid("");
    onDone();
  }
  return html`
    <${Card}
      title=${editing ? t("examples.editing") : t("examples.teach")}
      aside=${editing && html`<button class="quiet" onClick=${cancel}>${t("common.cancel")}</button>`}
    >
      ${editing?.reasons?.map((reason) => html`<p><b>${t("reason.label")}</b> <bdi>${reason}</bdi></p>`)}
      ${old.passages && html`<${Passages} example=${old} />`}
      <form class="column" onSubmit=${write}>
        <label class="field">
          ${t("example.question")}
          <textarea name="question" rows="2" required value=${draft.question} onInput=${type} />
        </label>
        <label class="field">
          ${t("example.good")}
          <textarea name="answer" rows="3" required value=${draft.answer} onInput=${type} />
        </label>
        <button class="start">${t("examples.preview")}</button>
      </form>
      <${Failure} error=${error || closing.error} /><p role="status">${said}</p>
      <${FileField} me=${me} busy=${busy} onChange=${upload} />
      ${
        offer &&
        html`
          <${Sharing} me=${me} examples=${offer.examples} replaces=${offer.replaces} onClose=${onClose}>
            <${Notes} notes=${offer.notes} />
          <//>`
      }
    <//>`;
}

// Says which copies of a withdrawn text remain.
const withdrawn = ({ waiting, lacking, datasets }) =>
  (waiting ? t("withdraw.done_at_standby") : t("withdraw.done")) +
  keptBy({ datasets }) +
  (lacking.length ? ` ${t("withdraw.standbys", { standbys: lacking.join(", ") })}` : "");

// Asks before the withdrawal of a `submission`, or without one of all in the `list`.
function Withdrawal({ me, submission, list, onConfirm, onClose }) {
  const ofOne = submission?.document ? t("withdraw.document") : t("withdraw.example");
  const unlisted = list.total - list.submissions.length;
  const along = submission?.withdrawn_along?.map((version) => ({ ...version, author: me.name }));
  const goes = submission
    ? [titleOf(submission), ...versionsGoing(along)]
    : [...list.submissions.map(titleOf), ...(unlisted > 0 ? [t("withdraw.older", { count: unlisted })] : [])];
  const request = submission ? { submission: submission.id, seen: submission.seen } : { all: true, seen: list.seen };
  return html`
    <${Confirm}
      title=${submission ? ofOne : t("withdraw.everything", { count: list.total })}
      action=${submission ? t("withdraw.one") : t("withdraw.all")}
      goes=${goes}
      onConfirm=${(write) => onConfirm(write, request)}
      onClose=${onClose}
    >
      <p>${t("withdraw.effect")}</p>
    <//>`;
}

function Own({ me, changes, onEdit }) {
  const [list, end, reload] = usePages((last) => send(`api/v1/submissions?before=${last?.number ?? 0}`), [changes]);
  const [asked, setAsked] = useState(null);
  const [reply, setReply] = useState(null);
  async function withdraw(write, request) {
    setReply(null);
    setReply(await write("api/v1/submissions/withdraw", request).finally(reload));
  }
  useEffect(
    () => void (!me.waits_for && list?.submissions.some(({ status }) => status === "waiting") && reload()),
    [me],
  );
  const all =
    list?.total > 1 && html`<button class="quiet" onClick=${() => setAsked({ list })}>${t("withdraw.all")}</button>`;
  const actions = (submission) => html`
    ${
      submission.example &&
      submission.status !== "approved" &&
      !submission.unanswered &&
      html`<button class="quiet" onClick=${() => onEdit({ ...submission })}>${t("examples.edit")}</button>`
    }
    <button class="quiet" onClick=${() => setAsked({ submission, list })}>${t("withdraw.one")}</button>`;
  const title = list?.submissions.some(({ document }) => document)
    ? t("examples.own_with_documents")
    : t("examples.own");
  return html`
    <${Card} title="${title}${list?.total ? ` (${number(list.total)})` : ""}" aside=${all}>
      <${Notice} about=${reply}><p role="status">${reply && withdrawn(reply)}</p><${Corrections} reply=${reply} /><//>
      ${list?.total === 0 && html`<${Empty}>${t("examples.none")}<//>`}
      ${list?.submissions.map(
        (submission) => html`<${Submission} key=${submission.id} one=${submission} actions=${actions(submission)} />`,
      )}
      ${end}
      ${asked && html`<${Withdrawal} me=${me} ...${asked} onConfirm=${withdraw} onClose=${() => setAsked(null)} />`}
    <//>`;
}

function Profile({ me }) {
  const [named, setNamed] = useState(me.named);
  const [agree, { error }] = useWrite(async (write, { target: { checked } }) => {
    setNamed(checked);
    try {
      me.named = (await write("api/v1/me/consent", { named: checked })).named;
    } finally {
      setNamed(me.named);
    }
  });
  return html`
    <${Card}
      title=${t("profile.title", { name: me.name })}
      aside=${key.get() && html`<${SignOut} me=${me} />`}
    >
      <label class="check">
        <input type="checkbox" checked=${named} disabled=${Boolean(me.waits_for)} onChange=${agree} />
        ${t("profile.consent")}
      </label>
      <${Waits} me=${me} what=${t("waits.consent")} /><${Failure} error=${error} />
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
