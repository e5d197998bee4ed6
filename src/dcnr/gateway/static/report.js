// The report of a page's last action. Only the newest one is shown, because a later action may make an earlier one untrue.

import { useEffect, useState } from "./vendor/htm-preact.js";

const setters = new Set();

// Like `useState(null)`, but setting a report clears those of all other components.
export function useReport() {
  const [report, setReport] = useState(null);
  useEffect(() => {
    setters.add(setReport);
    return () => setters.delete(setReport);
  }, []);
  function replace(next) {
    for (const clear of setters) clear(null);
    setReport(next);
  }
  return [report, replace];
}
