// The upload of a document by a member or an organizer, and the question whether it replaces another one.

import { DocumentChanges } from "../comparison.js";
import { Confirm } from "../dialogs.js";
import { Details, Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { Card } from "../parts.js";
import { Corrections, checkSize, keptBy, statusOf } from "../submissions.js";
import { rich, t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { bytes } from "../words.js";

const Audience = ({ trustedOnly }) => html`
  <ul class="audience">
    <li>${rich(trustedOnly ? "upload.readers_trusted" : "upload.readers")}</li>
    <li>${rich(trustedOnly ? "upload.machines_trusted" : "upload.machines")}</li>
    <li>${rich("upload.withdrawal")}</li>
  </ul>`;

function outcomeOf(reply) {
  const { name, status, new: isNew, replaced } = reply;
  if (!isNew) return t("upload.duplicate", { name, status: statusOf(reply)[1] });
  if (status === "pending") return t(replaced ? "versions.pending" : "upload.pending", { name });
  return t(replaced ? "versions.replaced" : "upload.added", { name }) + keptBy(reply);
}

export const Uploaded = ({ reply }) => html`
  <p role="status">${reply && outcomeOf(reply)}${reply?.note && ` ${t("upload.doubts")}`}</p>
  <${Details} message=${reply?.note} /><${Corrections} reply=${reply} />`;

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
      onConfirm=${() => onChosen(replaces)}
      onClose=${onClose}
    >
      ${mayAdd && [...offers.map((offer) => choice(offer.id, t("versions.yes", offer))), choice("", t("versions.no"))]}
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
// state; and the dialog in which the person decides. `onUploaded` gets the reply.
export function useUpload({ list, organizing, onUploaded }) {
  const [offer, setOffer] = useState(null);
  async function post(file, fields) {
    const query = new URLSearchParams({ name: file.name, ...(organizing && { organize: 1 }), ...fields });
    return { ...(await (await ask(`api/v1/documents/upload?${query}`, { body: file })).json()), name: file.name };
  }
  const [upload, state] = useAction(async (file, replaces) => {
    checkSize(file, list.upload_bytes);
    const reply = await post(file, replaces ? { compare: 1 } : { offer: 1 });
    if (!reply.offers) return onUploaded(reply);
    setOffer({ file, document: reply.document, offers: replaces ? [replaces] : reply.offers, mayAdd: !replaces });
  });
  const dialog =
    offer &&
    html`
      <${Offer}
        ...${offer}
        organizing=${organizing}
        onChosen=${async (replaces) => onUploaded(await post(offer.file, { replaces }))}
        onClose=${() => setOffer(null)}
      />`;
  return [upload, state, dialog];
}

export function Upload({ me, list, organizing, onUploaded }) {
  const [uploaded, setUploaded] = useState(null);
  const [uploads, setUploads] = useState(0);
  function done(reply) {
    setUploaded(reply);
    setUploads(uploads + 1);
    onUploaded();
  }
  const [upload, { busy, error }, dialog] = useUpload({ list, organizing, onUploaded: done });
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
      <${Failure} error=${error} /><${Uploaded} reply=${uploaded} />${dialog}
    <//>`;
}
