// Components that several views share. Preact escapes every text.
import { Details, Failure } from "./failures.js";
import { t } from "./texts.js";
import { html, render, useLayoutEffect, useState } from "./vendor/htm-preact.js";

const ICON = new URL("icon.svg", import.meta.url).href;
const COLOURS = [
  "#3b82f6",
  "#f59e0b",
  "#14b8a6",
  "#a855f7",
  "#ec4899",
  "#84cc16",
  "#06b6d4",
  "#b45309",
  "#6366f1",
  "#f97316",
];
export const colour = (number) => (number === undefined ? "#8a93a3" : COLOURS[number % COLOURS.length]);

export const Dot = ({ number, hollow }) =>
  html`<span class=${hollow ? "dot hollow" : "dot"} style=${{ color: colour(number) }} aria-hidden="true" />`;

export const Card = ({ title, aside, name = "", children }) => html`
  <section class="card ${name}" aria-label=${title}>
    ${title && html`<header><h2>${title}</h2>${aside}</header>`}${children}
  </section>`;

// A notice. `tone`: good, warning or bad. `details`: a technical message.
export const Banner = ({ tone, title, details, children }) => html`
  <div class="banner ${tone}"><p><strong>${title}</strong> ${children}</p><${Details} message=${details} /></div>`;

// Pairs of a name and a value; those without a value are left out.
export const Facts = ({ rows, large }) => html`
  <dl class=${large ? "figures" : "facts"}>
    ${rows
      .filter(([, value]) => value)
      .map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl>`;

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

// Renders the data that `useAsked` has fetched, or else its error or a placeholder.
export function Asked({ answer: { data, error }, children }) {
  if (error) return html`<${Failure} error=${error} />`;
  return data ? children(data) : html`<${Empty}>${t("common.loading")}<//>`;
}

// A table that scrolls sideways if it has to, also by keyboard.
export const Table = ({ label, head, children }) => html`
  <div class="scroll" tabindex="0" role="region" aria-label=${label}>
    <table>
      <thead><tr>${head.map((cell) => html`<th scope="col">${cell}</th>`)}</tr></thead>
      <tbody>${children}</tbody>
    </table>
  </div>`;

// Pagination: returns the `first` items, and a button for more. Drawing thousands every second would be slow.
export function useSome(things, step, first = step) {
  const [most, setMost] = useState(first);
  const more = html`
    <button class="more" onClick=${() => setMost(most + step)}>
      ${t("common.show_more_of", { count: things.length })}
    </button>`;
  return [things.slice(0, most), things.length > most && more];
}

export const Search = ({ label, value, onInput }) => html`
  <input
    type="search"
    aria-label=${label}
    placeholder=${label}
    value=${value}
    onInput=${(event) => onInput(event.target.value)}
  />`;

// The top bar. It has the name of a person (`who`), or else the state of the connection.
export const Header = ({ name = "DCNR", live, who, children }) => html`
  <header class="top">
    <span class="brand">
      <img src=${ICON} alt="" width="24" height="24" />
      <span><bdi>${name}</bdi>${who && html`<bdi class="who">${who}</bdi>`}</span>
    </span>
    ${
      who === undefined &&
      html`<span class="pulse ${live ? "on" : ""}">${live ? t("page.live") : t("page.not_connected")}</span>`
    }
    <span class="view-buttons" />
    ${children}
  </header>`;

// Shows a view's buttons in the top bar.
export function HeaderButtons({ children }) {
  const draw = (content) => {
    const slot = document.querySelector(".view-buttons");
    if (slot) render(content, slot);
  };
  useLayoutEffect(() => draw(children));
  useLayoutEffect(() => () => draw(null), []);
  return null;
}
