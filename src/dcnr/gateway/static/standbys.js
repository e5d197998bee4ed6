// What a person's page says when its gateway is gone, or when a standby waits for the community's store.

import { openedOffline } from "./app.js";
import { failure } from "./failures.js";
import { ask, gateways, isOutage, key, outages } from "./live.js";
import { Banner } from "./parts.js";
import { rich, t } from "./texts.js";
import { html, useEffect, useState } from "./vendor/htm-preact.js";

const CALM_MS = 15000;
const TROUBLED_MS = 4000;
const PATIENCE_MS = 10000; // A gateway without an orchestrator says so after 8 s. A frozen one says nothing.
export const isLoopback = ({ hostname }) => /^(localhost|127\.[\d.]+|\[::1\])$/.test(hostname);

// Polls the profile for `onProfile`, and at once after a failed request. Returns the error with which this gateway
// does not work, or null. `onRefused` is called if the key is no longer valid.
export function useOutage(onProfile, onRefused) {
  const [outage, setOutage] = useState(openedOffline ? failure("offline") : null);
  useEffect(() => {
    const stop = new AbortController();
    let timer, polling, troubled, refused;
    async function poll() {
      if (polling) return;
      clearTimeout(timer);
      polling = true;
      try {
        const me = await (await ask("api/v1/me", { signal: AbortSignal.timeout(PATIENCE_MS) })).json();
        troubled = me.waits_for;
        onProfile(me);
        setOutage(null);
      } catch (error) {
        if (error.status === 401 && !refused) onRefused();
        refused = error.status === 401;
        troubled = isOutage(error);
        setOutage(troubled ? error : null);
      }
      polling = false;
      if (!stop.signal.aborted) timer = setTimeout(whileVisible, troubled ? TROUBLED_MS : CALM_MS);
    }
    const whileVisible = () => document.hidden || poll();
    timer = setTimeout(whileVisible, openedOffline ? 0 : CALM_MS);
    outages.addEventListener("outage", () => troubled || poll(), { signal: stop.signal });
    document.addEventListener("visibilitychange", whileVisible, { signal: stop.signal });
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, []);
  return outage;
}

// The other gateways to which a link may take the key. Somebody else's loopback address would lead to a program on this
// machine.
function others() {
  const parsed = gateways
    .get()
    .map(
      (text) => /^https?:\/\/[^@?#]+$/.test(text) && Object.assign(document.createElement("a"), { href: `${text}/` }),
    );
  return parsed.filter(
    (url) =>
      url.hostname &&
      url.origin + url.pathname !== location.origin + location.pathname &&
      (!isLoopback(url) || isLoopback(location)),
  );
}

const gatewayLink = (url, at) => html`
  ${at > 0 && ` ${t("outage.or")} `}
  <a href="${url.href}#key=${key.get()}" target="_blank" rel="noreferrer">${url.host}</a>
  ${url.protocol === "http:" && location.protocol === "https:" && ` ${t("outage.not_encrypted")}`}`;

export function Outage({ error }) {
  if (!error) return null;
  const title = error.status === 503 ? t("outage.unavailable") : t("outage.silent");
  const links = others().map(gatewayLink);
  return html`
    <${Banner} tone="bad" title=${title} details=${error.message}>
      ${links.length > 0 ? rich("outage.continue", { links }) : t("outage.wait")}
    <//>`;
}

// Says that a decision waits for the store, if the profile comes from a standby that does not reach it.
export const Waits = ({ me, what }) =>
  me.waits_for
    ? html`<${Banner} tone="warning" title=${what} details=${me.waits_for}>${t("outage.meanwhile")}<//>`
    : null;
