// A person's link, to save it or to take it to another device. The link is only shown when asked for.

import { storage } from "../drafts.js";
import { Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { Card } from "../parts.js";
import { linkAddress, SecretLink } from "../secret-link.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";

// The storage has this item from joining until the person has seen the link, or has declined.
const OFFER = "dcnr-link-offer";

export const offerLink = () => storage.set(OFFER, true);

export function Devices({ me }) {
  const [shown, setShown] = useState(null);
  const [show, { busy, error }] = useAction(async () => {
    setShown(await (await ask("api/v1/me/link", { body: { url: linkAddress(me) } })).json());
    storage.set(OFFER);
  });
  // The browser also reports an error if the person closes its sheet.
  const share = () => navigator.share({ url: shown.link }).catch(() => {});
  return html`
    <${Card}>
      <h1>${t("devices.title")}</h1>
      <p>${t("devices.help")}</p>
      <p><strong>${t("devices.warning")}</strong></p>
      ${
        shown
          ? html`
            <${SecretLink}
              link=${shown.link}
              label=${t("devices.link")}
              qrCode=${shown.qr_code}
              qrLabel=${t("devices.qr_code")}
            />
            ${navigator.share && html`<button class="quiet start" onClick=${share}>${t("devices.save")}</button>`}`
          : html`<button class="start" disabled=${busy} onClick=${show}>${t("devices.show")}</button>`
      }
      <${Failure} error=${error} />
      <p class="muted note">${t("chats.safari")}</p>
    <//>`;
}

export function LinkOffer() {
  const [open, setOpen] = useState(storage.get(OFFER));
  function decline() {
    storage.set(OFFER);
    setOpen(false);
  }
  if (!open) return null;
  return html`
    <div class="card offer">
      <p>${t("devices.offer")}</p>
      <p class="muted note">${t("chats.safari")}</p>
      <div class="row spread">
        <a href="#/devices">${t("devices.offer_accept")}</a>
        <button class="quiet" onClick=${decline}>${t("devices.offer_decline")}</button>
      </div>
    </div>`;
}
