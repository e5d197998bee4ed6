// Chooses the gateway that a member's page calls: its own, or while that does not answer, another one of its community.
// A gateway is the prefix of its paths. The page's own has none.

import { failure } from "./failures.js";
import { abortAfter } from "./signals.js";

export const OWN = "";
const QUIET_MS = 1500; // A dead machine refuses nothing, so a gateway is pinged while a request waits for this long.
const HEAD_START_MS = 2500; // The time that it has for the ping before the others get one.
const PING_MS = 8000;

export const isLoopback = ({ hostname }) => /^(localhost|127\.[\d.]+|\[::1\])$/.test(hostname);
// Whether a key may go to an address. Somebody else's loopback address would lead to a program on this machine.
export const isOther = (url) =>
  url.origin + url.pathname !== location.origin + location.pathname && (!isLoopback(url) || isLoopback(location));

// The page's gateway has named these, and its content security policy allows no others.
export const siblings = (document.documentElement.dataset.gateways?.split(" ") ?? [])
  .map((text) => new URL(`${text}/`))
  .filter((url) => isOther(url) && (url.protocol === "https:" || location.protocol === "http:"))
  .map((url) => url.href);
const searches = new Map();
let current = OWN;

export const currentGateway = () => current;
// All gateways, the one in use first.
export const allGateways = () => [...new Set([current, OWN, ...siblings])];

export function turnTo(gateway) {
  current = gateway;
}

export async function ping(gateway) {
  const response = await fetch(`${gateway}healthz`, { cache: "no-store", signal: abortAfter(PING_MS) });
  if (!response.ok) throw failure("unavailable");
  return gateway;
}

// Returns the gateway that answers first, or `doubted` if none does, as when the phone is offline.
async function search(doubted) {
  const first = ping(doubted);
  const headStart = new Promise((then) => setTimeout(then, HEAD_START_MS));
  if ((await Promise.race([first.catch(() => null), headStart])) === doubted) return doubted;
  const others = allGateways().filter((gateway) => gateway !== doubted);
  const answering = await Promise.any([first, ...others.map(ping)]).catch(() => doubted);
  if (current === doubted) turnTo(answering);
  return answering;
}

// Whether a gateway is silent while another one answers. The page has then turned to that.
export async function isLost(gateway) {
  if (!siblings.length) return false;
  if (!searches.has(gateway))
    searches.set(
      gateway,
      search(gateway).finally(() => searches.delete(gateway)),
    );
  return (await searches.get(gateway)) !== gateway;
}

// Waits for something that a gateway is to send. Throws the failure `offline` if the gateway is lost first.
export async function watched(gateway, pending) {
  let timer;
  let waiting = true;
  const lost = new Promise((_, reject) => {
    async function check() {
      if (await isLost(gateway)) reject(Object.assign(failure("offline"), { lost: true }));
      else if (waiting) timer = setTimeout(check, QUIET_MS);
    }
    if (siblings.length) timer = setTimeout(check, QUIET_MS);
  });
  try {
    return await Promise.race([pending, lost]);
  } finally {
    waiting = false;
    clearTimeout(timer);
  }
}
