// Takes a person's key to another device, by a link and its QR code. They are only shown when they are asked for.

import { currentGateway, isLoopback } from "../failover.js";
import { Failure } from "../failures.js";
import { ask, useAction } from "../live.js";
import { copy } from "../markdown.js";
import { Card } from "../parts.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";

// Scanners need dark on light, also on a dark page.
function QrCode({ rows }) {
  const squares = rows.flatMap((row, y) => [...row].map((bit, x) => (bit === "1" ? `M${x} ${y}h1v1h-1z` : "")));
  return html`
    <svg class="qr-code" role="img" aria-label=${t("devices.qr_code")} viewBox="0 0 ${rows.length} ${rows.length}">
      <rect width="100%" height="100%" fill="#fff" />
      <path d=${squares.join("")} fill="#000" shape-rendering="crispEdges" />
    </svg>`;
}

export function Devices({ me }) {
  const [shown, setShown] = useState(null);
  const [show, { busy, error }] = useAction(async () => {
    // Another device does not reach this machine's loopback address.
    const url = currentGateway() || (isLoopback(location) && me.gateways?.[0]) || location.origin + location.pathname;
    setShown(await (await ask("api/v1/me/link", { body: { url } })).json());
  });
  return html`
    <${Card}>
      <h1>${t("devices.title")}</h1>
      <p>${t("devices.help")}</p>
      <p><strong>${t("devices.warning")}</strong></p>
      ${
        shown
          ? html`
            <${QrCode} rows=${shown.qr_code} />
            <label class="field">
              ${t("devices.link")}<input readonly value=${shown.link} onFocus=${({ target }) => target.select()} />
            </label>
            <button class="start" onClick=${({ target }) => copy(shown.link, target)}>${t("common.copy")}</button>`
          : html`<button class="start" disabled=${busy} onClick=${show}>${t("devices.show")}</button>`
      }
      <${Failure} error=${error} />
    <//>`;
}
