// The community's documents: a search, and the list.

import { Details, Failure } from "../failures.js";
import { key, PASSAGE_LINK, send, useAction } from "../live.js";
import { Card, Empty, useSome } from "../parts.js";
import { Sources } from "../sources.js";
import { Corrections, DocumentText } from "../submissions.js";
import { t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { documentDate, moment, number } from "../words.js";
import { LinkedPassage } from "./passage.js";
import { Upload } from "./upload.js";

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
  const [toggle, { busy, error }] = useAction(async () => {
    await send("api/v1/documents/keep", { id: one.id, keep: !one.keeps_addressing });
    await onChanged();
  });
  return html`
    <p class="note">
      ${one.keeps_addressing ? t("documents.addressing_kept") : t("documents.addressing_omitted")}${" "}
      <button disabled=${busy} onClick=${toggle}>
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
        <bdi>${one.name}</bdi>${" "}
        <span class="muted note">
          ${one.date && `${t("documents.dated", { date: documentDate(one.date) })} · `}
          ${t("documents.passages", { count: one.passages })} · ${t("documents.added", { time: moment(one.unix_s) })}
        </span>
      </summary>
      ${document?.addressing?.length > 0 && html`<${Keeping} one=${one} onChanged=${onChanged} />`}
      <${Failure} error=${error} />${document && html`<${DocumentText} document=${document} />`}
    </details>`;
}

function AllDocuments({ me }) {
  const [list, setList] = useState(null);
  const [said, setSaid] = useState("");
  const [removal, setRemoval] = useState(null);
  const [load, loading] = useAction(async () => setList(await send("api/v1/documents")));
  const [remove, { busy, error }] = useAction(async ({ id, name }) => {
    if (!confirm(t("documents.confirm_remove", { name }))) return;
    const reply = await send("api/v1/moderation", { submission: id, action: "delete" });
    const { datasets } = reply;
    setRemoval(reply);
    const kept = datasets.length ? ` ${t("documents.kept_by", { datasets: datasets.join(", ") })}` : "";
    setSaid(t("documents.removed", { name }) + kept);
    await load();
  });
  useEffect(() => void load(), []);
  const [shown, more] = useSome([...(list?.documents ?? [])].reverse(), 20);
  return html`
    <${Searching} />
    <${Card} title="${t("view.documents")}${shown.length ? ` (${number(list.documents.length)})` : ""}">
      <${Failure} error=${error || loading.error} /><p role="status">${said}</p><${Corrections} reply=${removal} />
      ${!shown.length && !loading.error && html`<${Empty}>${list ? t("documents.none") : t("common.loading")}<//>`}
      ${shown.map(
        (one) => html`
          <div key=${one.id} class="submission row">
            <${Listed} one=${one} onChanged=${load} />
            ${
              !key.isPersonal() &&
              html`
                <button
                  class="quiet"
                  aria-label=${t("documents.remove_one", { name: one.name })}
                  disabled=${busy}
                  onClick=${() => remove(one)}
                >
                  ${t("documents.remove")}
                </button>`
            }
          </div>`,
      )}
      ${more}
    <//>
    ${list && !me.nobody && html`<${Upload} me=${me} list=${list} onUploaded=${load} />`}`;
}

export function Documents({ me }) {
  const [, id] = PASSAGE_LINK.exec(location.hash) ?? [];
  return id ? html`<${LinkedPassage} key=${id} id=${id} />` : html`<${AllDocuments} me=${me} />`;
}
