// The connection to the server: requests with the key, server-sent events, and the state that they keep current.

import { orNull, storage } from "./drafts.js";
import { allGateways, isLost, OWN, turnTo, watched } from "./failover.js";
import { failure } from "./failures.js";
import { resumed } from "./resuming.js";
import { following } from "./signals.js";
import { useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";

const KEY = "dcnr-key";
const GATEWAYS = "dcnr-gateways";
const PROFILE = "dcnr-profile";
const TARGET = "dcnr-link-target";
const SILENCE_MS = 20000; // The server sends something at least every 15 s.
const RETRY_MS = [500, 1000, 2000, 5000];
const RETRIES = 8;
const POLL_MS = 15000;
// By this id, the gateway finds the place of this page's question in the queue.
const PAGE_ID = crypto.getRandomValues(new Uint32Array(2)).join("-");

const pause = (failures) => new Promise((then) => setTimeout(then, RETRY_MS[Math.min(failures, RETRY_MS.length - 1)]));

// The addresses of the community's gateways. They are forgotten with the key, so a stranger's link cannot add one for
// another key.
export const gateways = {
  get: () => storage.getText(GATEWAYS)?.split(" ") ?? [],
  set: (urls = []) => storage.setText(GATEWAYS, urls.join(" ")),
};

// The key's last profile, for when the gateway is off or refuses the key. It is forgotten with the key, too.
export const lastProfile = {
  get: () => storage.get(PROFILE),
  set: (profile) => storage.set(PROFILE, profile),
};

// The fragment of a link to a passage, with its id. It may go on: Open WebUI appends a text fragment.
export const PASSAGE_LINK = /#\/documents\/([0-9a-f]{32})\b/;

// The passage that a link names, until it is shown. It is stored, because signing in may happen in another tab.
export const linkTarget = {
  keep: () => PASSAGE_LINK.test(location.hash) && storage.setText(TARGET, location.hash),
  forget: () => storage.setText(TARGET),
  // Replaces the address of a personal link or a join link by that of the passage, or else of the first view.
  restore: () => history.replaceState(null, "", location.pathname + (storage.getText(TARGET) ?? "")),
};

export const key = {
  get: () => storage.getText(KEY) ?? "",
  set(value) {
    if (value !== key.get()) {
      gateways.set();
      lastProfile.set();
    }
    storage.setText(KEY, value);
  },
  isChangedBy: (storageEvent) => storageEvent.key === KEY,
  isPersonal: (value = key.get()) => value.startsWith("dcnr-person-"),
};

// A full disk is none: the server is there, and asking again would not help.
export const isOutage = (error) => [undefined, 502, 503, 504].includes(error.status) && error.reason !== "server_full";
// It gets an event for each request that fails because the gateway or the store is away.
export const outages = new EventTarget();

function reported(error) {
  if (isOutage(error) && error.name !== "AbortError") outages.dispatchEvent(new Event("outage"));
  throw error;
}

// Returns whether a request has met an outage since an action became `busy`. A dialog covers the banner that says so.
export function useRetrying(busy) {
  const [hasFailed, setFailed] = useState(false);
  useLayoutEffect(() => {
    if (!busy) return setFailed(false);
    const onOutage = () => setFailed(true);
    outages.addEventListener("outage", onOutage);
    return () => outages.removeEventListener("outage", onOutage);
  }, [busy]);
  return busy && hasFailed;
}

// It gets an event for each reply which says that a write is on one machine only.
export const singleCopies = new EventTarget();

// The gateways that a request may go to. An API key only holds at its own gateway, and a visitor has no key.
const gatewaysFor = (keyless, bearer) => (keyless || key.isPersonal(bearer) ? allGateways() : [OWN]);

// Sends a request to one gateway, which becomes the response's `gateway`. `movable`: it ends if that is lost.
async function askAt(gateway, path, { signal, ...request }, movable) {
  const connection = following(signal);
  async function exchange() {
    const response = await fetch(gateway + path, { ...request, signal: connection.signal });
    const isJson = response.headers.get("Content-Type")?.startsWith("application/json");
    return [Object.assign(response, { gateway, movable }), isJson && (await response.clone().text())];
  }
  const [response, text] = await (movable ? watched(gateway, exchange()) : exchange()).catch((error) => {
    connection.abort(); // Otherwise the request could still arrive, after later ones.
    throw Object.assign(error, { reason: "offline" });
  });
  const reply = orNull(() => JSON.parse(text));
  if (reply?.single_copy) singleCopies.dispatchEvent(new Event("reply"));
  if (response.ok) return response;
  const { status, statusText } = response;
  const { reason, param, message = `HTTP ${status} ${statusText}` } = reply?.error ?? {};
  throw Object.assign(failure(reason, message), { status, param });
}

// Sends a request with the stored `key`, or another one. Throws an error with the server's `message`, `reason`, `param`
// and `status`.
// A member's request is idempotent, and goes on to the next gateway if one is lost or has no orchestrator. One that
// needs what a certain `gateway` remembers stays there, and its error says whether that is `lost`.
export async function ask(path, { method, body, signal, keyless, key: bearer = key.get(), gateway: only } = {}) {
  const headers = { "DCNR-Page": PAGE_ID };
  if (bearer && !keyless) headers.Authorization = `Bearer ${bearer}`;
  const [content, type] =
    body instanceof Blob ? [body, "application/octet-stream"] : [JSON.stringify(body), "application/json"];
  const sent = body && { method: "POST", body: content, headers: { ...headers, "Content-Type": type } };
  const allowed = gatewaysFor(keyless, bearer);
  const movable = allowed.length > 1;
  const untried = new Set(allowed.includes(only) ? [only] : allowed);
  let failed;
  while (untried.size) {
    const gateway = allGateways().find((candidate) => untried.has(candidate));
    untried.delete(gateway);
    try {
      const response = await askAt(gateway, path, { method, headers, signal, ...sent }, movable);
      if (failed) turnTo(gateway);
      return response;
    } catch (error) {
      if (signal?.aborted || !isOutage(error)) reported(error);
      if (!failed?.status) failed = error;
      if (error.status) continue;
      error.lost ||= movable && (await isLost(gateway));
      if (!error.lost) break;
    }
  }
  reported(failed);
}

// Returns the JSON reply to an idempotent request. It is repeated while the gateway or its orchestrator is away, as
// during a restart, unless it is to be sent `once` or its `signal` aborts. The other options are those of `ask`.
export async function send(path, body, { once = false, ...options } = {}) {
  for (let failures = 0; ; failures++) {
    try {
      return await (await ask(path, { body, ...options })).json();
    } catch (error) {
      if (once || options.signal?.aborted || !isOutage(error) || failures === RETRIES) throw error;
      if (error.lost && options.gateway !== undefined) throw error;
      await pause(failures);
    }
  }
}

// Returns what `read` makes of a streamed response. If that breaks off with its gateway, another one is asked anew.
async function readAtAnyGateway(path, options, read) {
  for (let left = allGateways().length - 1; ; left--) {
    const response = await ask(path, options);
    try {
      return await read(response);
    } catch (error) {
      const brokeOff = error.reason === "broken_stream" && response.movable && !options.signal?.aborted;
      if (!left || !brokeOff || !(error.lost || (await isLost(response.gateway)))) throw error;
    }
  }
}

// Like `readAtAnyGateway`, but it also asks anew if the connection breaks or falls silent. `options` may have those of
// `resumed`.
export const streamed = (path, options, read) =>
  resumed(
    (signal, onData) =>
      readAtAnyGateway(path, { ...options, signal }, (response) => read(Object.assign(response, { onData }))),
    options,
  );

// Returns a function that runs `work` unless that is running already, and its state: `busy` and `error`. It is for work
// that changes nothing on the server: writes go through `actions.js`.
export function useAction(work) {
  const [state, setState] = useState({ busy: false });
  const running = useRef(false);
  async function run(...given) {
    if (running.current) return;
    running.current = true;
    setState({ busy: true });
    const error = await work(...given).then(
      () => null,
      (thrown) => thrown,
    );
    running.current = false;
    setState({ busy: false, error });
  }
  return [run, state];
}

// Calls `poll` now, regularly, and when the tab is shown again; never while it is hidden. It starts anew when `inputs`
// change.
export function usePolling(poll, inputs) {
  useEffect(() => {
    const whileVisible = () => document.hidden || poll();
    const timer = setInterval(whileVisible, POLL_MS);
    document.addEventListener("visibilitychange", whileVisible);
    whileVisible();
    return () => {
      clearInterval(timer);
      document.removeEventListener("visibilitychange", whileVisible);
    };
  }, inputs);
}

// The data of each server-sent event. EventSource could not send the key.
export async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (true) {
    const reading = response.movable ? watched(response.gateway, reader.read()) : reader.read();
    const { done, value } = await reading.catch(({ message, lost }) => {
      reader.cancel().catch(() => {});
      throw Object.assign(failure("broken_stream", message), { lost });
    });
    if (done) return;
    response.onData?.();
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) if (line.startsWith("data: ") && line !== "data: [DONE]") yield JSON.parse(line.slice(6));
  }
}

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

// Applies a JSON merge patch (RFC 7386); unchanged objects keep their identity. Users choose keys, so objects have no
// prototype.
function merged(old, patch) {
  if (!isObject(patch)) return patch;
  const result = Object.assign(Object.create(null), isObject(old) ? old : null);
  for (const [name, value] of Object.entries(patch)) {
    if (value === null) delete result[name];
    else result[name] = merged(result[name], value);
  }
  return result;
}

// Subscribes to the server's state; `broken` is an error while that is stale. A new `attempt` connects again.
export function useLive(attempt) {
  const [live, setLive] = useState({ state: null, broken: null, refused: false });
  useEffect(() => {
    let ended = false;
    let connection;
    (async () => {
      for (let failures = 0; !ended; failures++) {
        connection = new AbortController();
        let silence = setTimeout(() => connection.abort(), SILENCE_MS);
        let broken = failure("stale");
        const asked = key.get();
        try {
          let state = null;
          for await (const patch of events(await ask("api/v1/events", { signal: connection.signal }))) {
            clearTimeout(silence);
            silence = setTimeout(() => connection.abort(), SILENCE_MS);
            [state, failures] = [merged(state, patch), 0];
            setLive((old) => ({ state, broken: null, refused: old.refused && !state.keyed }));
          }
        } catch (error) {
          if (error.status === 401) {
            if (asked !== key.get()) continue; // It was a former key.
            key.set("");
            setLive((old) => ({ ...old, refused: true }));
            continue;
          }
          if (error.status) broken = failure("stale", error.message);
        } finally {
          clearTimeout(silence);
        }
        if (!ended) setLive((old) => ({ ...old, broken }));
        await pause(failures);
      }
    })();
    return () => {
      ended = true;
      connection.abort();
    };
  }, [attempt]);
  return live;
}

// The JSON at a path: `{ data }` or `{ error }`, and `{}` until it has arrived.
export function useAsked(path) {
  const [answer, setAnswer] = useState({});
  useEffect(() => {
    const asking = new AbortController();
    ask(path, { signal: asking.signal })
      .then((response) => response.json())
      .then((data) => setAnswer({ path, data }))
      .catch((error) => asking.signal.aborted || setAnswer({ path, error }));
    return () => asking.abort();
  }, [path]);
  return answer.path === path ? answer : {};
}
