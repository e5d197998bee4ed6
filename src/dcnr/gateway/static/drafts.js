// This browser's local storage, and the drafts in it: typed text that outlasts a reload and a visit to another view.
import { useEffect, useState } from "./vendor/htm-preact.js";

// Items for which the storage had no room. They last as long as the page, which asks before it ends.
const overflow = new Map();
addEventListener("beforeunload", (event) => overflow.size && event.preventDefault());

export const storage = {
  isFull: () => overflow.size > 0,
  names: (prefix) =>
    [...new Set([...Object.keys(localStorage), ...overflow.keys()])].filter((name) => name.startsWith(prefix)),
  get(name) {
    try {
      return overflow.get(name) ?? JSON.parse(localStorage.getItem(name));
    } catch {
      return null;
    }
  },
  // Without a value, it deletes the item.
  set(name, value) {
    try {
      if (value === undefined) localStorage.removeItem(name);
      else localStorage.setItem(name, JSON.stringify(value));
      overflow.delete(name);
    } catch {
      overflow.set(name, value);
    }
  },
};

// Calls `onChange` when another tab has changed the storage.
export const useOtherTabs = (onChange) =>
  useEffect(() => {
    addEventListener("storage", onChange);
    return () => removeEventListener("storage", onChange);
  });

const draftItem = (me, name) => `dcnr-draft/${me.person ?? "gateway"}/${name}`;
// The storage items of a person's drafts whose names begin with `prefix`.
export const draftsOf = (me, prefix) => storage.names(draftItem(me, prefix));

// Like `useState`, but the value stays in the browser under a person's `name` for it. Setting no value discards the
// draft.
export function useDraft(me, name, initial = "") {
  const [, redraw] = useState();
  const item = draftItem(me, name);
  useOtherTabs(redraw);
  function set(value) {
    storage.set(item, value);
    redraw({});
  }
  return [storage.get(item) ?? initial, set];
}
