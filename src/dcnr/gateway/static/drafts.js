// This browser's local storage, and the drafts in it: typed text that outlasts a reload and a visit to another view.
import { failure } from "./failures.js";
import { useEffect, useState } from "./vendor/htm-preact.js";

// Items for which the storage had no room, or which the browser blocks. They last as long as the page, which asks
// before it ends.
const overflow = new Map();
addEventListener("beforeunload", (event) => overflow.size && event.preventDefault());

// Returns the result of `access`, or null if it throws, as each access to a blocked storage does.
export function orNull(access) {
  try {
    return access();
  } catch {
    return null;
  }
}

const local = orNull(() => localStorage);
const PREFIX = "dcnr-";
// An item that only exists for a moment, to tell the other tabs of a sign-out.
const SIGNED_OUT = "dcnr-signed-out";
// Whether this page has deleted its items. It then stores none, or an answer that is still arriving would come back.
let closed = false;

export const storage = {
  // Why items are not kept, if so.
  error() {
    if (!local) return failure("storage_blocked");
    return overflow.size > 0 && failure("storage_full");
  },
  names: (prefix) =>
    [...new Set([...Object.keys(local ?? {}), ...overflow.keys()])].filter((name) => name.startsWith(prefix)),
  getText: (name) => overflow.get(name) ?? local?.getItem(name),
  // Without a text, it deletes the item.
  setText(name, text) {
    if (closed) return;
    overflow.delete(name);
    try {
      if (text) local.setItem(name, text);
      else local?.removeItem(name);
    } catch {
      overflow.set(name, text);
    }
  },
  get: (name) => orNull(() => JSON.parse(storage.getText(name))),
  set: (name, value) => storage.setText(name, JSON.stringify(value)),
};

function forget() {
  for (const name of storage.names(PREFIX)) storage.setText(name);
  closed = true;
  for (const name of orNull(() => Object.keys(sessionStorage)) ?? []) {
    if (name.startsWith(PREFIX)) sessionStorage.removeItem(name);
  }
  location.replace(location.pathname);
}

// Deletes all that the page has stored in this browser, and starts each of its tabs anew.
export function forgetEverything() {
  for (const name of storage.names(PREFIX)) storage.setText(name); // This makes room for the next item.
  storage.set(SIGNED_OUT, true);
  forget();
}

addEventListener("storage", ({ key, newValue }) => key === SIGNED_OUT && newValue && forget());
addEventListener("pageshow", ({ persisted }) => persisted && closed && location.reload());

// Calls `onChange` when another tab has changed the storage.
export const useOtherTabs = (onChange) =>
  useEffect(() => {
    addEventListener("storage", onChange);
    return () => removeEventListener("storage", onChange);
  });

export const draftItem = (me, name) => `dcnr-draft/${me.person ?? "gateway"}/${name}`;
// The storage items of a person's drafts whose names begin with `prefix`.
export const draftsOf = (me, prefix) => storage.names(draftItem(me, prefix));

// Like `useState`, but the value stays in the browser under a person's `name` for it. Setting no value discards the
// draft as it was in that render, so a late reply spares what has been typed since, also in another tab.
export function useDraft(me, name, initial = "") {
  const [, redraw] = useState();
  const item = draftItem(me, name);
  useOtherTabs(redraw);
  const rendered = storage.getText(item);
  function set(value) {
    if (value !== undefined || storage.getText(item) === rendered) storage.set(item, value);
    redraw({});
  }
  return [storage.get(item) ?? initial, set];
}
