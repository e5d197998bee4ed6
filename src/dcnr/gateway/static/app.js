// The page as a community's app: its name, and the service worker that opens it while the gateway is off.

import { storage } from "./drafts.js";
import { usePolling } from "./live.js";
import { Header } from "./parts.js";
import { abortAfter } from "./signals.js";
import { html, useLayoutEffect, useState } from "./vendor/htm-preact.js";

const NAME = `dcnr-community${location.pathname}`;
const VERSION = import.meta.url.split("/").at(-2);
const PATIENCE_MS = 10000;
const ROLLED_BACK = [401, 404]; // The replies of a gateway that has no manifest.

// Whether the service worker has opened this page, because the gateway did not answer.
export const openedOffline = "offline" in document.documentElement.dataset;
export const isInstalled = matchMedia("(display-mode: standalone)").matches;
let versionChecked = !openedOffline;

// The page works without what a browser refuses here, as it does with a certificate that it does not trust.
export function keepOnDevice() {
  if (location.protocol === "https:") navigator.serviceWorker?.register("service-worker.js").catch(() => {});
  if (isInstalled) navigator.storage?.persist().catch(() => {});
}

// Returns the community's name, if the gateway knows it. A cached page reloads if its gateway is back with another
// version: an installed app has no button for that.
async function fetchName() {
  const response = await fetch("manifest.webmanifest", { signal: abortAfter(PATIENCE_MS) });
  if (!versionChecked && (response.ok || ROLLED_BACK.includes(response.status))) {
    versionChecked = true;
    if (response.headers.get("DCNR-Pages-Version") !== VERSION) location.reload();
  }
  return (await response.json()).dcnr_community;
}

// The top bar with the community's name, which it also puts into the window's title, after that of the view.
export function CommunityHeader({ title, live, who, children }) {
  const [name, setName] = useState(storage.getText(NAME) ?? "DCNR");
  async function refresh() {
    const fetched = await fetchName().catch(() => "");
    if (!fetched) return;
    storage.setText(NAME, fetched);
    setName(fetched);
  }
  usePolling(refresh, [live, who]);
  useLayoutEffect(() => {
    document.title = `${title} · ${name}`;
    document.querySelector("meta[name=apple-mobile-web-app-title]").content = name;
  }, [title, name]);
  return html`<${Header} name=${name} live=${live} who=${who}>${children}<//>`;
}
