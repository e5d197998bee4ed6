// Shows a link that is a secret, a personal one or a join link, with its QR code.

import { currentGateway, isLoopback } from "./failover.js";
import { copy } from "./markdown.js";
import { t } from "./texts.js";
import { html } from "./vendor/htm-preact.js";

const NONCE_BYTES = 24;

// The gateway derives a new secret from a nonce, so a retry gets the same one.
export function newNonce() {
  const bytes = [...crypto.getRandomValues(new Uint8Array(NONCE_BYTES))];
  return bytes.map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

// The gateway's address for a link. Another device does not reach this machine's loopback address.
export const linkAddress = (me) =>
  currentGateway() || (isLoopback(location) && me.gateways?.[0]) || location.origin + location.pathname;

// Scanners need dark on light, also on a dark page.
function QrCode({ rows, label }) {
  const squares = rows.flatMap((row, y) => [...row].map((bit, x) => (bit === "1" ? `M${x} ${y}h1v1h-1z` : "")));
  return html`
    <svg class="qr-code" role="img" aria-label=${label} viewBox="0 0 ${rows.length} ${rows.length}">
      <rect width="100%" height="100%" fill="#fff" />
      <path d=${squares.join("")} fill="#000" shape-rendering="crispEdges" />
    </svg>`;
}

// `label` names the field with the link, and `qrLabel` the code. Without `qrCode`, there is only the field.
export const SecretLink = ({ link, label, qrCode, qrLabel }) => html`
  ${qrCode && html`<${QrCode} rows=${qrCode} label=${qrLabel} />`}
  <label class="field">${label}<input readonly value=${link} onFocus=${({ target }) => target.select()} /></label>
  <button class="start" onClick=${({ target }) => copy(link, target)}>${t("common.copy")}</button>`;
