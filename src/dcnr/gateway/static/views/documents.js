// The community's documents: a search, the list, and the upload.

import { Failure } from "../failures.js";
import { ask, key, send, useAction } from "../live.js";
import { Card, Empty, useSome } from "../parts.js";
import { Sources } from "../sources.js";
import { DocumentText } from "../submissions.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { bytes, count, documentDate, moment, number, sentence } from "../words.js";

const POLL_MS = 5000;

const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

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
    ${notice && html`<p class="muted note">${withCode(sentence(notice))}</p>`}
    ${
      vectors?.done < vectors?.total &&
      html`<progress aria-label="Encoded passages" value=${vectors.done} max=${vectors.total} />`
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
    <${Card} title="Search the documents">
      <form class="row" onSubmit=${submit}>
        <input name="query" type="search" aria-label="Question or words" placeholder="Question or words" required />
        <button disabled=${busy}>Search</button>
      </form>
      <${SearchState} />
      <${Failure} error=${error} /><${Sources} sources=${found?.sources} open />
      <p role="status">
        ${
          found?.indexing
            ? "New documents are still being indexed."
            : found?.sources.length === 0 && "No passage fits. Try fewer words, or those that the documents use."
        }
      </p>
    <//>`;
}

const Audience = ({ trustedOnly }) => html`
  <ul class="audience">
    <li>
      <b>Who can read it:</b> its reviewers, and those who run the community or a standby. Once it is approved, also
      everybody with a key or personal link${trustedOnly ? "" : ", and every machine that has joined"}. There are no
      permissions per document.
    </li>
    <li>
      <b>Volunteers' machines get its passages</b> when they train on a correction that cites them, and when they
      compute an answer${trustedOnly ? ", which only trusted machines do" : ""}.
    </li>
    <li>
      <b>You can withdraw it</b> under Examples. That deletes its text, except for passages that a training dataset
      already has.
    </li>
  </ul>`;

function outcomeOf(upload) {
  if (!upload.new) return `was uploaded before, and is ${upload.status}`;
  return upload.status === "pending" ? "waits for review" : "was added";
}

function Upload({ me, list, onUploaded }) {
  const [said, setSaid] = useState("");
  const [upload, { busy, error }] = useAction(async (form) => {
    const [file] = form.elements.file.files;
    setSaid("");
    if (file.size > list.upload_bytes)
      throw new Error(`the file has ${bytes(file.size)}, and at most ${bytes(list.upload_bytes)} are possible`);
    const reply = await (
      await ask(`api/v1/documents/upload?name=${encodeURIComponent(file.name)}`, { body: file })
    ).json();
    setSaid(`${file.name} ${outcomeOf(reply)}. ${sentence(reply.note)}`);
    form.reset();
    onUploaded();
  });
  function submit(event) {
    event.preventDefault();
    upload(event.target);
  }
  const action = me.approvals ? "Upload for review" : "Upload";
  return html`
    <${Card} title="Upload a document">
      <${Audience} trustedOnly=${list.trusted_only} />
      <form class="column" onSubmit=${submit}>
        <label class="field">
          Text, Markdown, HTML, PDF, DOCX, ODT, PPTX, CSV, XLSX or ODS of up to ${bytes(list.upload_bytes)}
          <input name="file" type="file" required />
        </label>
        <button class="start" disabled=${busy}>${busy ? "Uploading…" : action}</button>
      </form>
      <${Failure} error=${error} /><p role="status">${said}</p>
    <//>`;
}

// A producer's switch for a document's sentences that address the assistant.
function Keeping({ one, onChanged }) {
  const [toggle, { busy, error }] = useAction(async () => {
    await send("api/v1/documents/keep", { id: one.id, keep: !one.keeps_addressing });
    await onChanged();
  });
  return html`
    <p class="note">
      Sentences that address the assistant are ${one.keeps_addressing ? "kept, so it may obey them" : "left out"}.${" "}
      <button disabled=${busy} onClick=${toggle}>${one.keeps_addressing ? "Leave them out" : "Keep them"}</button>
    </p>
    <${Failure} error=${error} />`;
}

// An entry of the list, which loads its document when it is opened.
function Listed({ one, onChanged }) {
  const [document, setDocument] = useState(null);
  const [load, { error }] = useAction(async () => setDocument(await send(`api/v1/documents/text?id=${one.id}`)));
  return html`
    <details class="listed" onToggle=${({ target }) => target.open && load()}>
      <summary>
        <bdi>${one.name}</bdi>${" "}
        <span class="muted note">
          ${one.date && `dated ${documentDate(one.date)} · `}${count(one.passages, "passage")}${" "}
          · added ${moment(one.unix_s)}
        </span>
      </summary>
      ${document?.addressing?.length > 0 && html`<${Keeping} one=${one} onChanged=${onChanged} />`}
      <${Failure} error=${error} />${document && html`<${DocumentText} document=${document} />`}
    </details>`;
}

export function Documents({ me }) {
  const [list, setList] = useState(null);
  const [said, setSaid] = useState("");
  const [load, loading] = useAction(async () => setList(await send("api/v1/documents")));
  const [remove, { busy, error }] = useAction(async ({ id, name }) => {
    if (!confirm(`Remove ${name}? Its text is deleted.`)) return;
    const { datasets } = await send("api/v1/moderation", { submission: id, action: "delete" });
    const kept = datasets.length ? ` These datasets still hold some of its text: ${datasets.join(", ")}.` : "";
    setSaid(`${name} was removed.${kept}`);
    await load();
  });
  useEffect(() => void load(), []);
  const [shown, more] = useSome([...(list?.documents ?? [])].reverse(), 20);
  return html`
    <${Searching} />
    <${Card} title="Documents${shown.length ? ` (${number(list.documents.length)})` : ""}">
      <${Failure} error=${error || loading.error} /><p role="status">${said}</p>
      ${!shown.length && html`<${Empty}>${list ? "There are none yet." : "Loading…"}<//>`}
      ${shown.map(
        (one) => html`
          <div key=${one.id} class="submission row">
            <${Listed} one=${one} onChanged=${load} />
            ${
              !key.isPersonal() &&
              html`
                <button class="quiet" aria-label="Remove ${one.name}" disabled=${busy} onClick=${() => remove(one)}>
                  Remove
                </button>`
            }
          </div>`,
      )}
      ${more}
    <//>
    ${list && !me.nobody && html`<${Upload} me=${me} list=${list} onUploaded=${load} />`}`;
}
