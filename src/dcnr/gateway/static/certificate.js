// The page about a gateway's own certificate. Over plain HTTP, it explains the browser's warning and leads on, with the
// link's fragment, which browsers never send. Over HTTPS, the warning has been confirmed.

import { hasItems, offerItems, secureOrigin, takeItems } from "./moving.js";
import { Banner } from "./parts.js";
import { abortAfter } from "./signals.js";
import { rich, t } from "./texts.js";
import { html, render, useLayoutEffect, useState } from "./vendor/htm-preact.js";
import { Warnings } from "./warnings.js";

const PATIENCE_MS = 1500;

const destination = () => `${secureOrigin}/${location.hash}`;
const isAccepted = () =>
  fetch(`${secureOrigin}/healthz`, { mode: "no-cors", cache: "no-store", signal: abortAfter(PATIENCE_MS) }).then(
    () => true,
    () => false,
  );

const Installing = () => html`
  <details class="card">
    <summary>${t("certificate.install")}</summary>
    <p>${t("certificate.install_why")}</p>
    <p><a href="./certificate.crt">${t("certificate.download")}</a></p>
    <p>${rich("certificate.install_iphone")}</p>
    <p>${rich("certificate.install_android")}</p>
  </details>`;

function Plain({ accepted }) {
  const [isFull, setFull] = useState(false);
  const [, redraw] = useState();
  useLayoutEffect(() => {
    offerItems(() => (hasItems() ? setFull(true) : location.replace(destination())));
    addEventListener("hashchange", redraw);
  }, []);
  // Without a second tab, as in some apps' browsers, the fragment leads on from there.
  const moving = { href: `${secureOrigin}/certificate${location.hash}`, target: "_blank", rel: "opener" };
  const moves = hasItems() && !isFull;
  return html`
    <h1>${t("certificate.title")}</h1>
    ${!accepted && html`<p>${t("certificate.why", { host: location.hostname })}</p>`}
    ${moves && html`<p>${t("certificate.moves")}</p>`}
    ${isFull && html`<${Banner} tone="warning" title=${t("certificate.full")}>${t("certificate.full_advice")}<//>`}
    ${!accepted && html`<${Warnings} />`}
    <${Installing} />
    <a class="onward" ...${moves ? moving : { href: destination() }}>${t("certificate.continue")}</a>`;
}

const Secure = () => html`
  <h1>${t("certificate.accepted")}</h1>
  <p>${t("certificate.accepted_text")}</p>
  <${Installing} />
  <a class="onward" href="./${location.hash}">${t("certificate.continue")}</a>`;

const show = (view) => render(html`<main>${view}</main>`, document.getElementById("page"));

document.title = t("certificate.title");
if (location.protocol === "https:") {
  takeItems();
  show(html`<${Secure} />`);
} else {
  isAccepted().then((accepted) => {
    if (accepted && !hasItems() && location.pathname === "/") location.replace(destination());
    else show(html`<${Plain} accepted=${accepted} />`);
  });
}
