// The report of a page's last action. Only the newest is shown, because an action may make earlier reports untrue.

import { useEffect, useState } from "./vendor/htm-preact.js";

const setters = new Set();

// Like `useState(null)`, but setting a report clears all others on the page.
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
