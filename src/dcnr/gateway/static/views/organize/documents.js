// The organizers' section for documents and their history, unanswered questions, and moderation.

import { Confirm } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { send } from "../../live.js";
import { useLoaded, usePolled } from "../../loading.js";
import { Card, Empty, Search, useSome } from "../../parts.js";
import { useReport } from "../../report.js";
import { Corrections, Notice } from "../../submissions.js";
import { t } from "../../texts.js";
import { html, useRef, useState } from "../../vendor/htm-preact.js";
import { describeVersion, Listed, Removal } from "../documents.js";
import { Moderation } from "../moderation.js";
import { nameOf, Upload, Uploaded, useUpload } from "../upload.js";
import { History } from "./history.js";
import { organize } from "./parts.js";

const DOCUMENTS_AT_ONCE = 10;
const NAMED_CORRECTIONS = 3;

function Dating({ document, onChanged, onClose }) {
  const [date, setDate] = useState(document.date);
  const save = (write) =>
    write("api/v1/organize/documents/date", { id: document.id, date: date.trim(), seen: document.seen }).finally(
      onChanged,
    );
  return html`
    <${Confirm}
      title=${t("library.date_title", { name: nameOf(document) })}
      action=${t("library.save")}
      onConfirm=${save}
      onClose=${onClose}
    >
      <label class="field">
        ${t("library.date_field")}<input value=${date} onInput=${({ target }) => setDate(target.value)} />
      </label>
      <p class="muted note">${t("library.date_help")}</p>
    <//>`;
}

// Asks before it keeps one `document`, and moves the others of its name into its history.
function Choice({ document, list, onRemoved, onChanged, onClose }) {
  const [others] = useState(list.documents.filter(({ id, name }) => name === document.name && id !== document.id));
  async function choose(write) {
    let reply;
    for (const { id } of others) {
      reply = await write("api/v1/organize/documents/retire", { id, chosen: document.id }).finally(onChanged);
    }
    onRemoved(html`<p role="status">${t("history.chosen", document)}</p><${Corrections} reply=${reply} />`);
  }
  return html`
    <${Confirm}
      title=${t("history.choose_title", { name: nameOf(document) })}
      action=${t("history.choose")}
      goes=${others.map(describeVersion)}
      onConfirm=${choose}
      onClose=${onClose}
    >
      <p>${t("history.choose_help")}</p>
    <//>`;
}

// `ask` opens a dialog about the document, and `onFile` gets a file that is to replace it.
function Entry({ document, busy, ask, onFile, onChanged }) {
  const field = useRef();
  function replace({ target }) {
    if (target.files.length) onFile(target.files[0], document);
    target.value = "";
  }
  const button = (Dialog, text) => html`<button class="quiet" onClick=${() => ask(Dialog, document)}>${text}</button>`;
  return html`
    <li class="entry document" aria-label=${nameOf(document)}>
      <${Listed} one=${document} onChanged=${onChanged} />
      <div class="row">
        <input ref=${field} type="file" hidden onChange=${replace} />
        <button class="quiet" disabled=${busy} onClick=${() => field.current.click()}>
          ${busy ? t("upload.busy") : t("versions.replace")}
        </button>
        ${button(Dating, t("library.date"))}${button(Removal, t("documents.remove"))}
        ${document.distinct_name && button(Choice, t("history.choose"))}
      </div>
    </li>`;
}

// Points out the names that several documents have. A tap on one lists these documents.
function Namesakes({ documents, onName }) {
  const names = new Set(documents.filter((document) => document.distinct_name).map(({ name }) => name));
  const [shown, more] = useSome([...names], DOCUMENTS_AT_ONCE);
  if (!names.size) return null;
  return html`
    <div class="audience namesakes" role="note">
      <p>${t("history.namesakes")}</p>
      <div class="row">
        ${shown.map((name) => html`<button class="quiet" dir="auto" onClick=${() => onName(name)}>${name}</button>`)}
      </div>
      ${more}
    </div>`;
}

function Library({ list, reload }) {
  const [wanted, setWanted] = useState("");
  const [asking, setAsking] = useState(null);
  const [outcome, setOutcome] = useReport();
  const onUploaded = (reply) => setOutcome(html`<${Uploaded} key=${reply.id} reply=${reply} onRestored=${reload} />`);
  const [upload, { busy, error }, dialog] = useUpload({ list, organizing: true, onUploaded, onChanged: reload });
  const found = list.documents.filter(({ name }) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  const [shown, more] = useSome(found.reverse(), DOCUMENTS_AT_ONCE);
  const ask = (Dialog, document) => setAsking({ Dialog, document });
  return html`
    <${Card} title=${t("documents.all")}>
      <${Namesakes} documents=${list.documents} onName=${setWanted} />
      ${
        (wanted || list.documents.length > DOCUMENTS_AT_ONCE) &&
        html`<${Search} label=${t("library.find")} value=${wanted} onInput=${setWanted} />`
      }
      <${Notice} about=${error ?? outcome}><${Failure} error=${error} />${outcome}<//>
      ${!found.length && html`<${Empty}>${wanted ? t("moderation.none") : t("documents.none")}<//>`}
      <ul>
        ${shown.map(
          (document) => html`
            <${Entry} key=${document.id} ...${{ document, busy, ask }} onFile=${upload} onChanged=${reload} />`,
        )}
      </ul>
      ${more}${dialog}
      ${
        asking &&
        html`
          <${asking.Dialog}
            document=${asking.document}
            list=${list}
            onRemoved=${setOutcome}
            onChanged=${reload}
            onClose=${() => setAsking(null)}
          />`
      }
    <//>`;
}

function Waiting({ summary }) {
  if (!summary?.documents && !summary?.corrections_total) return null;
  const isInReview = summary.documents > 0 || summary.corrections.some(({ status }) => status === "pending");
  return html`
    <${Card} title=${t("organize.attention")}>
      ${summary.documents > 0 && html`<p>${t("library.waiting", { count: summary.documents })}</p>`}
      <${Corrections} reply=${summary} />
      ${
        summary.reviewable
          ? html`<a class="start" href="#/review">${t("library.to_review")}</a>`
          : isInReview && html`<p class="muted">${t("library.others_review")}</p>`
      }
    <//>`;
}

async function fetchDocuments() {
  const [list, { versions }] = await Promise.all([send("api/v1/documents"), send("api/v1/documents/history")]);
  return { ...list, versions };
}

function View({ me }) {
  const [summary, reloadSummary] = useLoaded(() => organize("documents"));
  const [{ data: list, error }, load] = usePolled(fetchDocuments);
  const [actionCount, setActionCount] = useState(0);
  function reload() {
    setActionCount((count) => count + 1);
    return Promise.all([load(), reloadSummary()]);
  }
  // The cards appear together, so that none is pushed away under a finger.
  if (!(list || error) || !(summary.data || summary.error)) return html`<${Empty}>${t("common.loading")}<//>`;
  // Without an element around them, Preact misplaces the cards that follow a replaced one.
  return html`
    <div class="column">
      <${Waiting} summary=${summary.data} />
      <${Failure} error=${error} />
      ${
        list &&
        html`
          <${Library} list=${list} reload=${reload} />
          <${Upload} me=${me} list=${list} organizing onChanged=${reload} />
          <${History} versions=${list.versions} reload=${reload} />`
      }
      <${Moderation} me=${me} changes=${actionCount} onChange=${load} />
    </div>`;
}

async function attention() {
  const { corrections, corrections_total: total, documents, namesakes, unanswered } = await organize("documents");
  const named = corrections.slice(0, NAMED_CORRECTIONS).map(({ status, question }) => ({
    text: t(status === "outdated" ? "library.outdated" : "library.changed", { question }),
    urgent: true,
  }));
  const counts = [
    ["library.more_corrections", total - named.length],
    ["library.waiting", documents],
    ["history.shared_names", namesakes],
    ["library.unanswered", unanswered],
  ];
  return [...named, ...counts.filter(([, count]) => count).map(([key, count]) => ({ text: t(key, { count }) }))];
}

export default { route: "documents", title: t("view.documents"), help: t("library.help"), View, attention };
