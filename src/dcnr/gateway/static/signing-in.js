// Signing in. An *offer* is a `key` from a link or the form, with the `standbys` that its link names. It only replaces
// another key after the gateway has accepted it.

import { ask, gateways, key, linkTarget } from "./live.js";
import { abortAfter } from "./signals.js";
import { useLayoutEffect, useState } from "./vendor/htm-preact.js";

const PATIENCE_MS = 10000;

// Returns the offer of the personal link in the address bar, if there is one. Browsers never send the fragment, and it
// is removed from the address bar.
export function takeLink() {
  const found = /^#key=([\w-]+)/.exec(location.hash);
  if (!found) return null;
  const standbys = new URLSearchParams(location.hash).getAll("standby");
  linkTarget.restore();
  return { key: found[1], standbys };
}

function accept(offer) {
  key.set(offer.key);
  // Those that a profile has named are newer than a link's.
  if (!gateways.get().length) gateways.set(offer.standbys);
}

// Accepts an offer that replaces no key, which also works while the gateway is off. Returns whether it has.
export function acceptIfHarmless(offer) {
  const isHarmless = ["", offer.key].includes(key.get());
  if (isHarmless) accept(offer);
  return isHarmless;
}

// Throws unless the gateway accepts the key. One of its own keys needs no orchestrator, so it also works in an outage.
const check = ({ key: offered }) =>
  ask(key.isPersonal(offered) ? "api/v1/me" : "api/v1/state", { key: offered, signal: abortAfter(PATIENCE_MS) });

// Returns a function that signs in with an offer, the `pending` offer, which is being checked or has an `error`, and a
// function that drops it. `first`: the offer with which the page was loaded.
export function useSignIn(first, onKey) {
  const [pending, setPending] = useState(() => (first && !acceptIfHarmless(first) ? { offer: first } : null));
  useLayoutEffect(() => {
    if (!pending || pending.error) return;
    let isNewest = true;
    check(pending.offer).then(
      () => {
        if (!isNewest) return;
        accept(pending.offer);
        setPending(null);
        onKey();
      },
      (error) => isNewest && setPending({ ...pending, error }),
    );
    return () => {
      isNewest = false;
    };
  }, [pending]);
  function signIn(offer) {
    if (!acceptIfHarmless(offer)) return setPending({ offer });
    setPending(null);
    onKey();
  }
  return [signIn, pending, () => setPending(null)];
}
