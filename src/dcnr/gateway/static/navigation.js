// The links to the views: tabs if they fit into one row, else a menu whose button names the current view.
import { html, useLayoutEffect, useRef, useState } from "./vendor/htm-preact.js";

// Estimated widths in em, which follow the browser's font size: of brand and connection state, of a tab's padding, and of a letter.
const [FRAME, TAB, LETTER] = [17, 1.5, 0.55];

// `views`: pairs of a route and a title. `current`: a route.
export function Navigation({ views, current }) {
  const room = matchMedia(`(min-width: ${views.reduce((sum, [, title]) => sum + TAB + LETTER * title.length, FRAME)}em)`);
  const [, redraw] = useState();
  const [open, setOpen] = useState(false);
  const nav = useRef();
  useLayoutEffect(() => {
    const listening = new AbortController();
    const { signal } = listening;
    room.addEventListener("change", redraw, { signal });
    for (const kind of ["pointerdown", "focusin"]) addEventListener(kind, ({ target }) => nav.current.contains(target) || setOpen(false), { signal });
    return () => listening.abort();
  }, [room.media]);
  function escape({ key }) {
    if (key !== "Escape") return;
    setOpen(false);
    nav.current.querySelector("button")?.focus();
  }
  const title = views.find(([route]) => route === current)?.[1] ?? "Views";
  return html`
    <nav ref=${nav} aria-label="Views" class=${room.matches ? "tabs" : "menu"} onKeyDown=${escape}>
      ${!room.matches && html`<button class="quiet" aria-label="Views: ${title}" aria-expanded=${String(open)} onClick=${() => setOpen(!open)}>${title}</button>`}
      <div hidden=${!room.matches && !open} onClick=${() => setOpen(false)}>
        ${views.map(([route, text]) => html`<a href="#/${route}" aria-current=${route === current && "page"}>${text}</a>`)}
      </div>
    </nav>`;
}
