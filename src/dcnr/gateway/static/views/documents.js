// The community's documents: a search, and the list.

import { useWrite } from "../actions.js";
import { Confirm } from "../dialogs.js";
import { Details, Failure } from "../failures.js";
import { key, PASSAGE_LINK, send, useAction } from "../live.js";
import { useFetched } from "../loading.js";
import { Card, Empty, useSome } from "../parts.js";
import { useReport } from "../report.js";
import { Sources } from "../sources.js";
import { Corrections, DocumentText, keptBy, statusOf } from "../submissions.js";
import { t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { documentDate, moment, number } from "../words.js";
import { LinkedPassage } from "./passage.js";
import { nameOf, Upload } from "./upload.js";

const POLL_MS = 5000;
const QUERY = t("documents.query");

// Says why search is by keywords or incomplete, and how far the passages are encoded.
function SearchState() {
  const [{ notice, vectors }, setState] = useState({});
  useEffect(() => {
    // A failure keeps the last state: a search shows its cause.
    const load = () => document.hidden || send("api/v1/search", {}).then(setState, () => {});
    const timer = setInterval(load, POLL_MS);
    load();
    return () => clearInterval(timer);
  }, []);
  return html`
    ${notice && html`<div class="muted note">${t("documents.by_keywords")}<${Details} message=${notice} /></div>`}
    ${
      vectors?.done < vectors?.total &&
      html`<progress aria-label=${t("documents.encoded")} value=${vectors.done} max=${vectors.total} />`
    }`;
}

function Searching() {
  const [found, setFound] = useState(null);
  const [search, { busy, error }] = useAction(async (query) =>
    setFound(await send("api/v1/search", { query, limit: 5 })),
  );
  function submit(event) {
    event.preventDefault();
    search(event.target.elements.query.value);
  }
  return html`
    <${Card} title=${t("documents.search")}>
      <form class="row" onSubmit=${submit}>
        <input name="query" type="search" aria-label=${QUERY} placeholder=${QUERY} required />
        <button disabled=${busy}>${t("common.search")}</button>
      </form>
      <${SearchState} />
      <${Failure} error=${error} /><${Sources} sources=${found?.sources} open />
      <p role="status">
        ${found?.indexing ? t("documents.indexing") : found?.sources.length === 0 && t("documents.none_found")}
      </p>
    <//>`;
}

// A moderator's switch for a document's sentences that address the assistant.
function Keeping({ one, onChanged }) {
  const [toggle, { busy, error }] = useWrite((write) =>
    write("api/v1/documents/keep", { id: one.id, keep: !one.keeps_addressing, seen: one.seen }).finally(onChanged),
  );
  return html`
    <p class="note">
      ${one.keeps_addressing ? t("documents.addressing_kept") : t("documents.addressing_omitted")}${" "}
      <button disabled=${busy} onClick=${() => toggle()}>
        ${one.keeps_addressing ? t("documents.omit") : t("documents.keep")}
      </button>
    </p>
    <${Failure} error=${error} />`;
}

// An entry of the list, which loads its document when it is opened.
export function Listed({ one, onChanged }) {
  const [document, setDocument] = useState(null);
  const [load, { error }] = useAction(async () => setDocument(await send(`api/v1/documents/text?id=${one.id}`)));
  return html`
    <details class="listed" onToggle=${({ target }) => target.open && load()}>
      <summary>
        <bdi>${nameOf(one)}</bdi>${" "}
        <span class="muted note">
          ${one.date && `${t("documents.dated", { date: documentDate(one.date) })} · `}
          ${t("documents.passages", { count: one.passages })} · ${t("documents.added", { time: moment(one.unix_s) })}
        </span>
      </summary>
      ${document?.addressing?.length > 0 && html`<${Keeping} one=${one} onChanged=${onChanged} />`}
      <${Failure} error=${error} />${document && html`<${DocumentText} document=${document} />`}
    </details>`;
}

// Describes a version of the history, or one in review.
export const describeVersion = ({ name, number, unix_s }) =>
  `${name} #${number}, ${t("documents.added", { time: moment(unix_s) })}`;

// Asks before it deletes a version for good, and names the others that go with it. `onRemoved` gets a report.
export function Removal({ document, onRemoved, onChanged, onClose }) {
  const [along, setAlong] = useState(null);
  const [load, { error }] = useAction(async () => setAlong(await send(`api/v1/documents/history?id=${document.id}`)));
  useEffect(() => void load(), []);
  const name = nameOf(document);
  async function remove(write) {
    const request = { submission: document.id, action: "delete", seen: document.seen };
    const reply = await write("api/v1/moderation", request).finally(onChanged);
    onRemoved(html`
      <p role="status">${t("documents.removed", { name })}${keptBy(reply)}</p><${Corrections} reply=${reply} />`);
  }
  const others = along?.versions.map((version) => `${describeVersion(version)} (${statusOf(version)[1]})`) ?? [];
  return html`
    <${Confirm}
      title=${t("library.remove_title", { name })}
      action=${t("documents.remove")}
      goes=${[describeVersion(document), ...others]}
      disabled=${!along}
      onConfirm=${remove}
      onClose=${onClose}
    >
      <p class="muted note">${t("library.remove_file")}</p>
      <p>${t("library.remove_help")}</p><${Failure} error=${error} />
    <//>`;
}

function AllDocuments({ me }) {
  // Lists of documents can be long, so they are not polled.
  const [{ data: list, error }, load] = useFetched(() => send("api/v1/documents"));
  const [removing, setRemoving] = useState(null);
  const [report, setReport] = useReport();
  const [shown, more] = useSome([...(list?.documents ?? [])].reverse(), 20);
  return html`
    <${Searching} />
    <${Card} title="${t("view.documents")}${shown.length ? ` (${number(list.documents.length)})` : ""}">
      <${Failure} error=${error} />${report}
      ${!shown.length && !error && html`<${Empty}>${list ? t("documents.none") : t("common.loading")}<//>`}
      ${shown.map(
        (one) => html`
          <div key=${one.id} class="submission row">
            <${Listed} one=${one} onChanged=${load} />
            ${
              !key.isPersonal() &&
              html`
                <button
                  class="quiet"
                  aria-label=${t("documents.remove_one", { name: nameOf(one) })}
                  onClick=${() => setRemoving(one)}
                >
                  ${t("documents.remove")}
                </button>`
            }
          </div>`,
      )}
      ${more}
      ${
        removing &&
        html`
          <${Removal}
            document=${removing}
            onRemoved=${setReport}
            onChanged=${load}
            onClose=${() => setRemoving(null)}
          />`
      }
    <//>
    ${list && !me.nobody && html`<${Upload} me=${me} list=${list} onChanged=${load} />`}`;
}

export function Documents({ me }) {
  const [, id] = PASSAGE_LINK.exec(location.hash) ?? [];
  return id ? html`<${LinkedPassage} key=${id} id=${id} />` : html`<${AllDocuments} me=${me} />`;
}
