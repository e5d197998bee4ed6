// Moves this browser's storage from a gateway's plain address to the one with HTTPS, which is another origin. The plain
// page opens a second tab there, and they exchange messages: nothing crosses the network, or gets into the history.

import { orNull } from "./drafts.js";

const KEY = "dcnr-key";
// The page fetches these again, and they could belong to another key than the one that stays.
const DISCARDED = ["dcnr-gateways", "dcnr-profile"];
const PLAIN_PORT = "80";

const originWith = (scheme) => new URL(`${scheme}://${location.hostname}:${location.port || PLAIN_PORT}`).origin;
export const secureOrigin = originWith("https");

const storedItems = () => orNull(() => Object.entries(localStorage).filter(([name]) => name.startsWith("dcnr-"))) ?? [];
export const hasItems = () => storedItems().length > 0;

// Hands the items to the tab that asks for them, and deletes those that it has taken. Then calls `onMoved`.
export function offerItems(onMoved) {
  addEventListener("message", ({ origin, source, data }) => {
    if (origin !== secureOrigin) return;
    if (data.wanted) source.postMessage({ items: storedItems() }, secureOrigin);
    if (!data.taken) return;
    for (const name of data.taken) localStorage.removeItem(name);
    onMoved();
  });
}

// Returns whether the old address may delete an item. One that is here already is newer, and stays.
function take([name, text]) {
  try {
    if (!DISCARDED.includes(name) && localStorage.getItem(name) === null) localStorage.setItem(name, text);
    return true;
  } catch {
    return false;
  }
}

// Takes the items of the plain page that has opened this tab, if there is one, and closes the tab.
export function takeItems() {
  const plainOrigin = originWith("http");
  addEventListener("message", ({ origin, source, data }) => {
    if (origin !== plainOrigin || source !== window.opener || !data.items) return;
    // The key comes first, because the storage may have no room for all.
    const items = data.items.sort(([one], [other]) => (other === KEY) - (one === KEY));
    source.postMessage({ taken: items.filter(take).map(([name]) => name) }, plainOrigin);
    window.close();
  });
  window.opener?.postMessage({ wanted: true }, plainOrigin);
}
