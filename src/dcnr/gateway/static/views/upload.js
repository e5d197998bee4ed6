// The upload of a document by a member or an organizer, and the question whether it replaces another one.

import { useWrite } from "../actions.js";
import { DocumentChanges } from "../comparison.js";
import { Confirm } from "../dialogs.js";
import { Details, Failure } from "../failures.js";
import { Card } from "../parts.js";
import { useReport } from "../report.js";
import { Corrections, checkSize, keptBy, statusOf } from "../submissions.js";
import { rich, t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { bytes } from "../words.js";

// Returns the name of a listed document, with its number if another one has that name too.
export const nameOf = (document) => document.distinct_name || document.name;

const Audience = ({ trustedOnly }) => html`
  <ul class="audience">
    <li>${rich("upload.readers")}</li>
    <li>${rich(trustedOnly ? "upload.machines_trusted" : "upload.machines")}</li>
    <li>${rich("upload.withdrawal")}</li>
  </ul>`;

function outcomeOf(reply) {
  const { name, status, outcome, replaced, previous } = reply;
  if (outcome === "already" && !previous) return t("upload.duplicate", { name, status: statusOf(reply)[1] });
  if (status === "rejected") return t("examples.still_private"); // Nothing else rejects a new upload.
  if (status === "pending") return t(replaced ? "versions.pending" : "upload.pending", { name });
  return t(replaced ? "versions.replaced" : "upload.added", { name }) + keptBy(reply);
}

// Says what has become of an upload. With `onRestored`, an organizer can undo a replacement.
export function Uploaded({ reply, onRestored }) {
  const [restored, setRestored] = useState(null);
  const [undo, { busy, error }] = useWrite(async (write) => {
    const request = { id: reply.previous, seen: reply.seen };
    setRestored(await write("api/v1/organize/documents/restore", request).finally(onRestored));
  });
  if (restored) return html`<p role="status">${t("history.undone", reply)}</p><${Corrections} reply=${restored} />`;
  return html`
    <p role="status">${reply && outcomeOf(reply)}${reply?.note && ` ${t("upload.doubts")}`}</p>
    ${
      reply?.previous &&
      onRestored &&
      !error?.reply &&
      html`<button class="quiet start" disabled=${busy} onClick=${() => undo()}>${t("history.undo")}</button>`
    }
    <${Failure} error=${error} /><${Details} message=${reply?.note} /><${Corrections} reply=${reply} />`;
}

// Asks which of the `offers` a file replaces. With `mayAdd`, it can also become a document of its own.
function Offer({ offers, document, mayAdd, organizing, onChosen, onClose }) {
  const [replaces, setReplaces] = useState(offers[0].id);
  const choice = (id, text) => html`
    <label class="check">
      <input type="radio" name="replaces" checked=${id === replaces} onChange=${() => setReplaces(id)} />${text}
    </label>`;
  const replacing = organizing ? t("versions.replace") : t("versions.replace_for_review");
  return html`
    <${Confirm}
      title=${t(mayAdd ? "versions.offer" : "versions.replace_title", document)}
      action=${replaces ? replacing : t("upload.submit")}
      onConfirm=${(write) =>
        onChosen(
          write,
          offers.find(({ id }) => id === replaces),
        )}
      onClose=${onClose}
    >
      ${mayAdd && offers.map((offer) => choice(offer.id, t("versions.yes", { name: nameOf(offer) })))}
      ${mayAdd && choice("", t("versions.no"))}
      ${
        replaces &&
        html`
          <p class="muted">${organizing ? t("versions.at_once") : t("versions.on_approval")}</p>
          <div class="sheet" tabindex="0">
            <${DocumentChanges} key=${replaces} replaces=${replaces} document=${document} />
          </div>`
      }
    <//>`;
}

// Returns a function that uploads a file, or first shows how it differs from the document that it `replaces`; its
// state; and the dialog in which the person decides. `onUploaded` gets the reply, and `onChanged` is called whenever
// the documents may have changed.
export function useUpload({ list, organizing, onUploaded, onChanged }) {
  const [offer, setOffer] = useState(null);
  async function post(write, file, fields) {
    const query = new URLSearchParams({ name: file.name, ...(organizing && { organize: 1 }), ...fields });
    const reply = await write(`api/v1/documents/upload?${query}`, file, { once: true }).finally(onChanged);
    return { ...reply, name: file.name };
  }
  const [upload, state] = useWrite(async (write, file, replaces) => {
    checkSize(file, list.upload_bytes);
    const reply = await post(write, file, replaces ? { compare: 1 } : { offer: 1 });
    if (!reply.offers) return onUploaded(reply);
    setOffer({ file, document: reply.document, offers: replaces ? [replaces] : reply.offers, mayAdd: !replaces });
  });
  async function chosen(write, replaced) {
    onUploaded(await post(write, offer.file, replaced && { replaces: replaced.id, seen: replaced.seen }));
  }
  const dialog =
    offer && html`<${Offer} ...${offer} organizing=${organizing} onChosen=${chosen} onClose=${() => setOffer(null)} />`;
  return [upload, state, dialog];
}

export function Upload({ me, list, organizing, onChanged }) {
  const [uploaded, setUploaded] = useReport();
  const [uploads, setUploads] = useState(0);
  function onUploaded(reply) {
    setUploaded(reply);
    setUploads(uploads + 1);
  }
  const [upload, { busy, error }, dialog] = useUpload({ list, organizing, onUploaded, onChanged });
  function submit(event) {
    event.preventDefault();
    setUploaded(null);
    upload(event.target.elements.file.files[0]);
  }
  const action = me.approvals && !organizing ? t("upload.for_review") : t("upload.submit");
  return html`
    <${Card} title=${t("upload.title")}>
      ${organizing && html`<p class="muted">${t("library.upload_help")}</p>`}
      ${!organizing && html`<${Audience} trustedOnly=${list.trusted_only} />`}
      <form class="column" onSubmit=${submit}>
        <label class="field">
          ${t("upload.formats", { size: bytes(list.upload_bytes) })}
          <input key=${uploads} name="file" type="file" required />
        </label>
        <button class="start" disabled=${busy}>${busy ? t("upload.busy") : action}</button>
      </form>
      <${Failure} error=${error} />
      <${Uploaded} key=${uploaded?.id} reply=${uploaded} onRestored=${organizing && onChanged} />${dialog}
    <//>`;
}
