// Takes a person's key to another device, by a link and its QR code. They are only shown when they are asked for.

import { Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { Card } from "../parts.js";
import { linkAddress, SecretLink } from "../secret-link.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";

export function Devices({ me }) {
  const [shown, setShown] = useState(null);
  const [show, { busy, error }] = useAction(async () => {
    setShown(await (await ask("api/v1/me/link", { body: { url: linkAddress(me) } })).json());
  });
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
            />`
          : html`<button class="start" disabled=${busy} onClick=${show}>${t("devices.show")}</button>`
      }
      <${Failure} error=${error} />
    <//>`;
}
