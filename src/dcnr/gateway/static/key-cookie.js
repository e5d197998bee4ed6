// The copy of a personal key in an HttpOnly cookie of the page's own gateway. Safari deletes a page's storage after
// some days without a visit, but keeps that cookie.

import { forgetEverything } from "./drafts.js";
import { OWN } from "./failover.js";
import { failure } from "./failures.js";
import { ask, key } from "./live.js";
import { abortAfter } from "./signals.js";
import { acceptIfHarmless } from "./signing-in.js";

const PATIENCE_MS = 5000;
const RETRY_MS = 60000; // A failure makes the page fetch the profile, which must not start the next attempt.
const NO_COOKIES = [403, 405]; // The route is refused at this address, as by a proxy, so it has set no cookie either.
let keptKey = "";
let keeping = Promise.resolve();

const askCookie = (request) => ask("api/v1/cookie/key", { ...request, gateway: OWN, signal: abortAfter(PATIENCE_MS) });

// Takes the key from the cookie if the storage has none. Without a cookie or a reply, the page asks to sign in.
// The `offer` of a link is stored meanwhile, but has yet to replace the cookie's key.
export async function restoreKey(offer) {
  if (key.get()) return;
  if (offer) acceptIfHarmless(offer);
  const before = key.get();
  const reply = await askCookie({ method: "POST", keyless: true })
    .then((response) => response.json())
    .catch(() => ({}));
  if (reply.key && key.get() === before) key.set(reply.key);
}

// Sets or renews the cookie, once for each visit and key. A key of the gateway deletes it, or it could later sign in
// the person whose key was replaced. After a failure, a later call tries again.
export function keepKey() {
  if (keptKey === key.get() || !key.get()) return;
  keptKey = key.get();
  const request = key.isPersonal() ? { method: "PUT", key: keptKey } : { method: "DELETE", keyless: true };
  // One request follows the other, or a late reply would put the former key back.
  keeping = keeping.then(() => askCookie(request)).catch(() => setTimeout(() => (keptKey = ""), RETRY_MS));
}

// Deletes the key with all conversations and drafts. Only the gateway can delete the cookie. Without it nothing
// changes, or the cookie would sign the person in again.
export async function signOut() {
  await keeping;
  keptKey = key.get(); // No poll of the profile may set the cookie again meanwhile.
  await askCookie({ method: "DELETE", keyless: true }).catch(({ status, message }) => {
    if (NO_COOKIES.includes(status)) return;
    keptKey = "";
    throw failure("not_signed_out", message);
  });
  forgetEverything();
}
