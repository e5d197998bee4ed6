// Runs before a page's own scripts. It gives the test virtual timers, a faulty connection, a finger, and the screen as data.

(() => {
  const [realTimeout, realFetch] = [setTimeout.bind(window), fetch.bind(window)];

  const PAUSE_MS = 600; // Between two steps. That is too long for a double tap.
  const RETRY_MS = 5000; // The page's longest pause before it repeats a request.

  // --- time ---

  const timers = new Map();
  let [now, lastTimer] = [0, 0];
  function start(run, delayMs = 0, everyMs = 0) {
    timers.set(++lastTimer, { run, at: now + delayMs, everyMs });
    return lastTimer;
  }
  window.setTimeout = (run, delayMs) => start(run, delayMs);
  window.setInterval = (run, delayMs) => start(run, delayMs, delayMs);
  window.requestAnimationFrame = (run) => start(run);
  window.clearTimeout = window.clearInterval = window.cancelAnimationFrame = (id) => timers.delete(id);
  window.confirm = () => true;

  // Waits until no request is under way, and the page has handled the replies.
  async function quiet() {
    do {
      await Promise.allSettled(underWay);
      await new Promise((then) => realTimeout(then));
    } while (underWay.size);
  }

  async function pass(durationMs) {
    const end = now + durationMs;
    for (;;) {
      await quiet();
      const next = Math.min(...[...timers.values()].map(({ at }) => at));
      now = Math.min(next, end);
      if (next > end) return;
      for (const [id, timer] of [...timers].filter(([, { at }]) => at === next)) {
        if (!timers.has(id)) continue;
        if (timer.everyMs) timer.at += timer.everyMs;
        else timers.delete(id);
        timer.run();
      }
    }
  }

  // --- the connection ---

  const WRITE = /(submissions|withdraw|review|undo|moderation|confirm)$/;
  const [underWay, held] = [new Set(), []];
  let fault = "";

  async function fetchWhole(url, options) {
    const response = await realFetch(url, { ...options, signal: undefined });
    const text = await response.text();
    const whole = new Response(text || null, response);
    // The browser's own methods would finish in a later task, perhaps after the test has looked at the page.
    return Object.assign(whole, { clone: () => whole, text: async () => text, json: async () => JSON.parse(text) });
  }

  function exchange(url, options) {
    const reply = fetchWhole(url, options).finally(() => underWay.delete(reply));
    underWay.add(reply);
    return reply;
  }

  async function carry(url, options) {
    const isWrite = WRITE.test(url) && /"(submission|examples|people)"/.test(options.body);
    const healed = () => new Promise((then) => held.push(then));
    if (fault === "offline") throw new TypeError("Failed to fetch");
    if (fault === "late request" && isWrite) await healed();
    const response = await exchange(url, options);
    if (fault === "late reply" && isWrite) await healed();
    if (fault !== "lost reply" || !isWrite) return response;
    fault = "offline";
    throw new TypeError("Failed to fetch");
  }

  // An abort ends the wait, but not a request that has left.
  window.fetch = (url, options = {}) =>
    new Promise((resolve, reject) => {
      const { signal } = options;
      signal?.throwIfAborted();
      signal?.addEventListener("abort", () => reject(signal.reason));
      carry(url, options).then(resolve, reject);
    });

  // --- the screen ---

  const all = (selector, within = document) => [...within.querySelectorAll(selector)];
  const textOf = (node) => node?.textContent.trim() ?? "";
  // An example may begin with earlier turns of its conversation.
  const itemOf = (node) => textOf(node).match(/(item|newcomer)-\d+/g)?.at(-1) ?? "";
  const labelOf = (button) => button.ariaLabel ?? button.firstChild.textContent.trim();
  const buttons = () => all("button:enabled", document.querySelector("dialog") ?? document);

  // Returns the item that a button acts on, as a person would read it off the screen.
  function subjectOf(button) {
    if (button.closest(".verdicts.pinned")) return itemOf(button.closest("section").querySelector(".example"));
    if (button.closest(".message")) return itemOf(button.closest(".message").previousElementSibling);
    return itemOf(button.closest("dialog, .submission, .recent, .entry, .last-action"));
  }

  const rows = (selector, claim) => all(selector).map((row) => [itemOf(row), textOf(row.querySelector(claim))]);

  window.tab = {
    pass,
    fail: (kind) => (fault = kind),
    heal() {
      fault = "";
      for (const release of held.splice(0)) release();
      dispatchEvent(new Event("online"));
      return pass(RETRY_MS);
    },
    // Lets the page poll, as when a person returns to it.
    async poll() {
      await pass(PAUSE_MS);
      document.dispatchEvent(new Event("visibilitychange"));
      await pass(0);
    },
    // Taps a button where it is, so that whatever lies there gets the tap. A second one follows when the page has reacted.
    async tap(label, item, count) {
      const button = buttons().findLast((button) => labelOf(button) === label && subjectOf(button) === item);
      button.scrollIntoView({ block: "center" });
      const { x, y, width, height } = button.getBoundingClientRect();
      for (let done = 0; done < count; done++) {
        document.elementFromPoint(x + width / 2, y + height / 2).click();
        await pass(150);
      }
    },
    type(selector, text) {
      const field = document.querySelector(selector);
      field.value = text;
      field.dispatchEvent(new Event("input", { bubbles: true }));
      return pass(0);
    },
    screen: () => ({
      buttons: buttons()
        .filter((button) => button.checkVisibility() && button.ariaDisabled !== "true")
        .map((button) => [labelOf(button), subjectOf(button)]),
      dialog: document.querySelector("dialog")?.ariaLabel ?? "",
      submissions: rows(".submission:has(.state)", ".state"),
      reviews: rows(".recent", ".note"),
      people: all(".entry").map((row) => [itemOf(row), all("button", row).map(labelOf)]),
      outcomes: all(".outcome, .last-action, main [role=status]").map(textOf),
      chat: all(".message.user").map((question) => [itemOf(question), textOf(question.nextElementSibling)]),
      answer: document.querySelector("textarea[name=answer]")?.value,
      stored: JSON.stringify(localStorage),
    }),
  };
})();
