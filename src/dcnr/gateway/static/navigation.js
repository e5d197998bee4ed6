// The links to the views: tabs if they fit into one row, else a menu whose button names the current view.

import { Icon } from "./icons.js";
import { ask, usePolling } from "./live.js";
import { t } from "./texts.js";
import { html, useEffect, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";
import { number } from "./words.js";

// Estimated widths in em, which follow the browser's font size: of brand and connection state, of a tab's padding, of a
// letter, and of a badge.
const [FRAME, TAB, LETTER, BADGE] = [17, 1, 0.55, 3];

export const reportWaiting = (waiting) => dispatchEvent(new CustomEvent("waiting-reviews", { detail: waiting }));
// `machines`: a person's own machines, and those that are proposed to her.
export const reportProposals = ({ machines }) =>
  dispatchEvent(new CustomEvent("proposals", { detail: machines.filter(({ owner }) => !owner).length }));

// Returns by route what waits there for a person, as a badge's text and its label.
export function useBadges(me) {
  const [waiting, setWaiting] = useState(0);
  const [voting, setVoting] = useState(false);
  const [proposals, setProposals] = useState(0);
  const reports = useRef(0);
  const able = Boolean(me) && !me.waits_for && !me.unconfirmed;
  // After a failure, a badge stays as it is until the next poll.
  const get = (path, body, use) =>
    able &&
    ask(path, { body })
      .then((response) => response.json())
      .then(use)
      .catch(() => {});
  usePolling(() => {
    const before = reports.current; // The reply to a review may overtake this one.
    if (!me?.nobody)
      get(
        "api/v1/review",
        { after: Number.MAX_SAFE_INTEGER, documents: true },
        (reply) => reports.current === before && setWaiting(reply.waiting),
      );
    get("api/v1/vote", undefined, (tally) => setVoting(tally.outcome === "open"));
  }, [able]);
  useEffect(
    () =>
      addEventListener("waiting-reviews", ({ detail }) => {
        reports.current++;
        setWaiting(detail);
      }),
    [],
  );
  useEffect(() => addEventListener("proposals", ({ detail }) => setProposals(detail)), []);
  useEffect(() => void (me?.community && get("api/v1/me/machines", undefined, reportProposals)), [able]);
  return able
    ? {
        ...(me.newcomers > 0 && { organize: [number(me.newcomers), t("badge.newcomers", { count: me.newcomers })] }),
        ...(proposals > 0 && { lend: [number(proposals), t("badge.lending")] }),
        ...(waiting > 0 && { review: [number(waiting), t("badge.review", { count: waiting })] }),
        ...(voting && { vote: [t("badge.open"), t("badge.vote_open")] }),
      }
    : {};
}

const Badge = ([text, label]) => html`<span class="badge" role="img" aria-label=${label}>${text}</span>`;

// `views`: each a route, a title and a rank, which is "leading", "minor" or none.
// `current`: a route. `badges`: those of `useBadges`.
export function Navigation({ views, current, badges = {} }) {
  const labels = Object.values(badges).map(([, label]) => label);
  const widthEm = views.reduce((sum, [, title]) => sum + TAB + LETTER * title.length, FRAME + BADGE * labels.length);
  const room = matchMedia(`(min-width: ${widthEm}em)`);
  const [, redraw] = useState();
  const [open, setOpen] = useState(false);
  const nav = useRef();
  useLayoutEffect(() => {
    const listening = new AbortController();
    const { signal } = listening;
    room.addEventListener("change", redraw, { signal });
    for (const kind of ["pointerdown", "focusin"])
      addEventListener(kind, ({ target }) => nav.current.contains(target) || setOpen(false), { signal });
    return () => listening.abort();
  }, [room.media]);
  function closeOnEscape({ key }) {
    if (key !== "Escape") return;
    setOpen(false);
    nav.current.querySelector("button")?.focus();
  }
  const first = badges.organize ?? badges.lend ?? badges.review; // The top bar has room for one beside that of a vote.
  const title = views.find(([route]) => route === current)?.[1] ?? t("page.views");
  return html`
    <nav ref=${nav} aria-label=${t("page.views")} class=${room.matches ? "tabs" : "menu"} onKeyDown=${closeOnEscape}>
      ${
        !room.matches &&
        html`
          <span class="badges">
            ${first && Badge([first[1], first[1]])}
            ${badges.vote && Badge([t("badge.vote"), badges.vote[1]])}
          </span>
          <button
            class="quiet"
            aria-label="${t("page.views")}: ${[title, ...labels].join(", ")}"
            aria-expanded=${String(open)}
            onClick=${() => setOpen(!open)}
          >
            <${Icon} name="menu" /><span>${title}</span>
          </button>`
      }
      <div hidden=${!room.matches && !open} onClick=${() => setOpen(false)}>
        ${views.map(
          ([route, text, rank], at) => html`
            ${rank === "minor" && views[at - 1][2] !== rank && html`<hr />`}
            <a href="#/${route}" class=${rank} aria-current=${route === current && "page"}>
              ${text}${badges[route] && Badge(badges[route])}
            </a>`,
        )}
      </div>
    </nav>`;
}
