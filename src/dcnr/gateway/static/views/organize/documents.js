// The organizers' section for adding, replacing, dating and removing documents, unanswered questions, and moderation.

import { Confirm } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { send, useAction } from "../../live.js";
import { Asked, Card, Empty, Search, useSome } from "../../parts.js";
import { Corrections, keptBy } from "../../submissions.js";
import { t } from "../../texts.js";
import { html, useEffect, useRef, useState } from "../../vendor/htm-preact.js";
import { Listed } from "../documents.js";
import { Moderation } from "../moderation.js";
import { Upload, Uploaded, useUpload } from "../upload.js";
import { organize, useLoaded } from "./parts.js";

const DOCUMENTS_AT_ONCE = 10;
const NAMED_CORRECTIONS = 3;

function Dating({ document, onChanged, onClose }) {
  const [date, setDate] = useState(document.date);
  async function save() {
    await organize("documents/date", { id: document.id, date: date.trim() });
    await onChanged();
  }
  return html`
    <${Confirm}
      title=${t("library.date_title", document)}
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

function Removal({ document, onChanged, onClose }) {
  async function remove() {
    const reply = await send("api/v1/moderation", { submission: document.id, action: "delete" });
    await onChanged(html`
      <p role="status">${t("documents.removed", document)}${keptBy(reply)}</p><${Corrections} reply=${reply} />`);
  }
  return html`
    <${Confirm}
      title=${t("library.remove_title", document)}
      action=${t("documents.remove")}
      onConfirm=${remove}
      onClose=${onClose}
    >
      <p>${t("library.remove_help")}</p>
    <//>`;
}

function Entry({ document, list, onChanged }) {
  const [Asking, setAsking] = useState(null);
  const field = useRef();
  const onUploaded = (reply) => onChanged(html`<${Uploaded} reply=${reply} />`);
  const [upload, { busy, error }, dialog] = useUpload({ list, organizing: true, onUploaded });
  function replace({ target }) {
    if (target.files.length) upload(target.files[0], document);
    target.value = "";
  }
  return html`
    <li class="entry document" aria-label=${document.name}>
      <${Listed} one=${document} onChanged=${() => onChanged()} />
      <div class="row">
        <input ref=${field} type="file" hidden onChange=${replace} />
        <button class="quiet" disabled=${busy} onClick=${() => field.current.click()}>
          ${busy ? t("upload.busy") : t("versions.replace")}
        </button>
        <button class="quiet" onClick=${() => setAsking(() => Dating)}>${t("library.date")}</button>
        <button class="quiet" onClick=${() => setAsking(() => Removal)}>${t("documents.remove")}</button>
      </div>
      <${Failure} error=${error} />${dialog}
      ${Asking && html`<${Asking} document=${document} onChanged=${onChanged} onClose=${() => setAsking(null)} />`}
    </li>`;
}

function Library({ list, reload }) {
  const [wanted, setWanted] = useState("");
  const [outcome, setOutcome] = useState(null);
  const report = useRef();
  useEffect(() => void (outcome && report.current.scrollIntoView({ block: "center" })), [outcome]);
  const found = list.documents.filter(({ name }) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  const [shown, more] = useSome(found.reverse(), DOCUMENTS_AT_ONCE);
  async function changed(said) {
    setOutcome(said);
    await reload();
  }
  return html`
    <${Card} title=${t("documents.all")}>
      ${
        (wanted || list.documents.length > DOCUMENTS_AT_ONCE) &&
        html`<${Search} label=${t("library.find")} value=${wanted} onInput=${setWanted} />`
      }
      <div ref=${report} class="example" hidden=${!outcome}>${outcome}</div>
      ${!found.length && html`<${Empty}>${wanted ? t("moderation.none") : t("documents.none")}<//>`}
      <ul>
        ${shown.map(
          (document) => html`<${Entry} key=${document.id} document=${document} list=${list} onChanged=${changed} />`,
        )}
      </ul>
      ${more}
    <//>`;
}

function Waiting({ summary }) {
  if (!summary?.documents && !summary?.corrections_total) return null;
  const hasReviews = summary.documents > 0 || summary.corrections.some(({ status }) => status === "pending");
  return html`
    <${Card} title=${t("organize.attention")}>
      ${summary.documents > 0 && html`<p>${t("library.waiting", { count: summary.documents })}</p>`}
      <${Corrections} reply=${summary} />
      ${hasReviews && html`<a class="start" href="#/review">${t("library.to_review")}</a>`}
    <//>`;
}

function View({ me }) {
  const [summary, reloadSummary] = useLoaded(() => organize("documents"));
  // The list can be long, so it is not polled.
  const [data, setData] = useState(null);
  const [load, { error }] = useAction(async () => setData(await send("api/v1/documents")));
  useEffect(() => void load(), []);
  const reload = () => Promise.all([load(), reloadSummary()]);
  return html`
    <${Waiting} summary=${summary.data} />
    <${Asked} answer=${{ data, error }}>
      ${(list) => html`
        <${Library} list=${list} reload=${reload} />
        <${Upload} me=${me} list=${list} organizing onUploaded=${reload} />`}
    <//>
    <${Moderation} me=${me} changes=${data} onChange=${load} />`;
}

async function attention() {
  const { corrections, corrections_total: total, documents, unanswered } = await organize("documents");
  const named = corrections.slice(0, NAMED_CORRECTIONS).map(({ status, question }) => ({
    text: t(status === "outdated" ? "library.outdated" : "library.changed", { question }),
    urgent: true,
  }));
  const counts = [
    ["library.more_corrections", total - named.length],
    ["library.waiting", documents],
    ["library.unanswered", unanswered],
  ];
  return [...named, ...counts.filter(([, count]) => count).map(([key, count]) => ({ text: t(key, { count }) }))];
}

export default { route: "documents", title: t("view.documents"), help: t("library.help"), View, attention };
