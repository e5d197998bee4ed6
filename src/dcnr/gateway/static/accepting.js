// What a page has to say if the community's gateways have certificates of their own. It cannot fail over to one that
// the browser has not accepted, and only the person can accept it, so it asks for that while its own gateway works.

import { storage } from "./drafts.js";
import { ping, siblings } from "./failover.js";
import { usePolling } from "./live.js";
import { Banner } from "./parts.js";
import { rich, t } from "./texts.js";
import { html, useRef, useState } from "./vendor/htm-preact.js";

const POSTPONED = "dcnr-accepting-postponed";
const POSTPONED_MS = 7 * 24 * 3600 * 1000;

export const hasOwnCertificate = "ownCertificate" in document.documentElement.dataset;

const acceptingLink = (gateway, at) => html`
  ${at > 0 && ", "}<a href="${gateway}certificate" target="_blank" rel="noreferrer">${new URL(gateway).host}</a>`;

// A script cannot tell a refused certificate from a gateway that is off, so the person can postpone this.
export function UnacceptedGateways() {
  const [silent, setSilent] = useState([]);
  const answered = useRef(new Set());
  async function check() {
    if (!hasOwnCertificate || Date.now() - storage.get(POSTPONED) < POSTPONED_MS) return;
    const unknown = () => siblings.filter((gateway) => !answered.current.has(gateway));
    await Promise.allSettled(unknown().map(async (gateway) => answered.current.add(await ping(gateway))));
    setSilent(unknown());
  }
  usePolling(check, []);
  function postpone() {
    storage.set(POSTPONED, Date.now());
    setSilent([]);
  }
  if (!silent.length || Date.now() - storage.get(POSTPONED) < POSTPONED_MS) return null;
  return html`
    <${Banner} tone="warning" title=${t("certificate.spare")}>
      ${rich("certificate.spare_text", { links: silent.map(acceptingLink) })}${" "}
      <button class="quiet" onClick=${postpone}>${t("certificate.later")}</button>
    <//>`;
}

// Names the page that explains the warning, which the recipient of a link sees before any page.
export const WarningNote = ({ link }) =>
  hasOwnCertificate &&
  html`<p class="muted note">${t("certificate.with_link", { address: `http://${new URL(link).host}` })}</p>`;
