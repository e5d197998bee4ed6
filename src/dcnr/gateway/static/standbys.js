// What a person's page says when its gateway is gone, or when a standby waits for the community's store.

import { ask, gateways, isOutage, key, outages } from "./live.js";
import { Banner } from "./parts.js";
import { html, useEffect, useState } from "./vendor/htm-preact.js";
import { sentence } from "./words.js";

const CALM_MS = 15000;
const TROUBLED_MS = 4000;
const PATIENCE_MS = 10000; // A gateway without an orchestrator says so after 8 s. A frozen one says nothing.
const isLoopback = ({ hostname }) => /^(localhost|127\.[\d.]+|\[::1\])$/.test(hostname);

// Polls the profile for `onProfile`, and at once after a failed request. Returns why this gateway does not work; '' =
// it does.
export function useOutage(onProfile) {
  const [outage, setOutage] = useState("");
  useEffect(() => {
    const stop = new AbortController();
    let timer, polling, troubled;
    async function poll() {
      if (polling) return;
      clearTimeout(timer);
      polling = true;
      try {
        const me = await (await ask("api/v1/me", { signal: AbortSignal.timeout(PATIENCE_MS) })).json();
        troubled = me.waits_for;
        onProfile(me);
        setOutage("");
      } catch (error) {
        troubled = isOutage(error);
        setOutage(troubled ? (error.status === 503 && sentence(error.message)) || "This address does not answer." : "");
      }
      polling = false;
      if (!stop.signal.aborted) timer = setTimeout(whileVisible, troubled ? TROUBLED_MS : CALM_MS);
    }
    const whileVisible = () => document.hidden || poll();
    timer = setTimeout(whileVisible, CALM_MS);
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

export function OtherGateways({ outage }) {
  const urls = outage ? others() : [];
  return (
    urls.length > 0 &&
    html`
      <${Banner} tone="bad" title=${outage}>
        Continue at${" "}
        ${urls.map(
          (url, at) => html`
            ${at > 0 && " or "}
            <a href="${url.href}#key=${key.get()}" target="_blank" rel="noreferrer">${url.host}</a>
            ${url.protocol === "http:" && location.protocol === "https:" && " (not encrypted)"}`,
        )}.
        The link takes your key along. Your conversations stay with this address.
      <//>`
  );
}

// Says that a decision waits for the store, if the profile comes from a standby that does not reach it.
export const Waits = ({ me, what }) =>
  me.waits_for
    ? html`
      <${Banner} tone="warning" title="${what} waits for ${me.waits_for}.">
        This page goes on by itself when that is back. You can still chat and submit examples.
      <//>`
    : null;
