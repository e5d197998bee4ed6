// The event log, newest first.

import { Card, Empty, Search, useSome } from "../parts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";

export function Events({ state }) {
  const [query, setQuery] = useState("");
  const [details, setDetails] = useState(false);
  const matches = Object.entries(state.events)
    .filter(
      ([, one]) =>
        (details || one.level !== "detail") && `${one.kind} ${one.text}`.toLowerCase().includes(query.toLowerCase()),
    )
    .sort(([a, one], [b, other]) => other.unix_s - one.unix_s || b - a);
  const [shown, more] = useSome(matches, 100);
  const choices = html`
    <span class="row">
      <label><input type="checkbox" checked=${details} onChange=${() => setDetails(!details)} /> Details</label>
      <${Search} label="Find an event" value=${query} onInput=${setQuery} />
    </span>`;
  return html`
    <${Card} title="Events" aside=${choices}>
      <ol class="events">
        ${shown.map(
          ([number, one]) => html`
            <li key=${number} class=${one.level}>
              <time class="muted">${moment(one.unix_s)}</time>
              <span>
                ${["warning", "error"].includes(one.level) && html`<b class="level">${one.level}</b>`}${one.text}
              </span>
              <span class="muted">${state.sessions[one.session]?.name ?? one.session.slice(0, 8)}</span>
            </li>`,
        )}
      </ol>
      ${!matches.length && html`<${Empty}>There is no such event.<//>`}${more}
    <//>`;
}
