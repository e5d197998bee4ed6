// What a page says when no gateway answers it, a standby waits for the community's store, or a write has no copy.

import { hasOwnCertificate, UnacceptedGateways } from "./accepting.js";
import { openedOffline } from "./app.js";
import { currentGateway, isOther, OWN, turnTo } from "./failover.js";
import { failure } from "./failures.js";
import { ask, gateways, isOutage, key, lastProfile, outages, singleCopies } from "./live.js";
import { Banner } from "./parts.js";
import { abortAfter } from "./signals.js";
import { rich, t } from "./texts.js";
import { html, useEffect, useState } from "./vendor/htm-preact.js";

const CALM_MS = 15000;
const TROUBLED_MS = 4000;
const PATIENCE_MS = 10000; // A gateway without an orchestrator says so after 8 s. A frozen one says nothing.
const SINGLE_COPY_MS = 10000;

// Turns the page back to its own gateway if that works again.
function tryOwnGateway() {
  if (currentGateway() === OWN) return;
  ask("api/v1/me", { gateway: OWN, signal: abortAfter(PATIENCE_MS) }).then(
    () => turnTo(OWN),
    () => {},
  );
}

// A newcomer has no profile yet, or an unconfirmed one, and is not to wait long after her confirmation.
const firstPauseMs = () => ((lastProfile.get()?.unconfirmed ?? true) ? TROUBLED_MS : CALM_MS);

// Polls the profile for `onProfile`, and at once after a failed request. Returns the error with which this gateway
// does not work, or null. `onRefused` is called if the key is no longer valid.
export function useOutage(onProfile, onRefused) {
  const [outage, setOutage] = useState(openedOffline ? failure("offline") : null);
  useEffect(() => {
    const stop = new AbortController();
    let timer, polling, troubled, waiting, refused;
    async function poll({ failed } = {}) {
      if (polling) return;
      clearTimeout(timer);
      polling = true;
      const asked = key.get(); // With another key, the page starts anew.
      if (!failed) tryOwnGateway();
      try {
        const me = await (await ask("api/v1/me", { signal: abortAfter(PATIENCE_MS) })).json();
        if (asked !== key.get()) return;
        troubled = me.waits_for;
        waiting = me.unconfirmed;
        onProfile(me);
        setOutage(null);
      } catch (error) {
        if (error.status === 401 && !refused) onRefused();
        refused = error.status === 401;
        troubled = isOutage(error);
        setOutage(troubled ? error : null);
      }
      polling = false;
      if (!stop.signal.aborted) timer = setTimeout(whileVisible, troubled || waiting ? TROUBLED_MS : CALM_MS);
    }
    const whileVisible = () => document.hidden || poll();
    timer = setTimeout(whileVisible, openedOffline ? 0 : firstPauseMs());
    outages.addEventListener("outage", () => troubled || poll({ failed: true }), { signal: stop.signal });
    document.addEventListener("visibilitychange", whileVisible, { signal: stop.signal });
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, []);
  return outage;
}

// The other gateways to which a link may take the key. The page cannot call all of them itself.
function others() {
  const parsed = gateways
    .get()
    .map(
      (text) => /^https?:\/\/[^@?#]+$/.test(text) && Object.assign(document.createElement("a"), { href: `${text}/` }),
    );
  return parsed.filter((url) => url.hostname && isOther(url));
}

const gatewayLink = (url, at) => html`
  ${at > 0 && ` ${t("outage.or")} `}
  <a href="${url.href}#key=${key.get()}" target="_blank" rel="noreferrer">${url.host}</a>
  ${url.protocol === "http:" && location.protocol === "https:" && ` ${t("outage.not_encrypted")}`}`;

export function Outage({ error }) {
  if (!error) return html`<${UnacceptedGateways} />`;
  const title = error.status === 503 ? t("outage.unavailable") : t("outage.silent");
  const links = others().map(gatewayLink);
  return html`
    <${Banner} tone="bad" title=${title} details=${error.message}>
      ${links.length > 0 ? rich("outage.continue", { links }) : t("outage.wait")}
      ${hasOwnCertificate && links.length > 0 && ` ${t("certificate.outage")}`}
    <//>`;
}

// Says that a decision waits for the store, if the profile comes from a standby that does not reach it.
export const Waits = ({ me, what }) =>
  me.waits_for
    ? html`<${Banner} tone="warning" title=${what} details=${me.waits_for}>${t("outage.meanwhile")}<//>`
    : null;

// Says for a moment that what was just saved has not reached the community's standby.
export function SingleCopy() {
  const [shown, setShown] = useState(false);
  useEffect(() => {
    let timer;
    singleCopies.addEventListener("reply", () => {
      clearTimeout(timer);
      timer = setTimeout(() => setShown(false), SINGLE_COPY_MS);
      setShown(true);
    });
  }, []);
  return html`<p class="single-copy muted note" aria-live="polite">${shown && t("outage.single_copy")}</p>`;
}
