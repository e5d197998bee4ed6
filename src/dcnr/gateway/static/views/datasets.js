// The store's datasets, with samples.

import { useAsked } from "../live.js";
import { Asked, Card, Empty, Table, useSome } from "../parts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { amount, bytes } from "../words.js";

const Samples = ({ id }) => html`
  <${Asked} answer=${useAsked(`api/v1/datasets/${id}/samples`)}>
    ${({ columns, rows }) => {
      if (!rows.length) return html`<${Empty}>The store has none of its examples.<//>`;
      if (columns.join() === "text")
        return html`<div class="samples">${rows.map(([text]) => html`<pre>${text}</pre>`)}</div>`;
      return html`
        <${Table} label="Samples" head=${columns}>
          ${rows.map((row) => html`<tr>${row.map((cell) => html`<td>${cell}</td>`)}</tr>`)}
        <//>`;
    }}
  <//>`;

function Dataset({ dataset, first }) {
  const [open, setOpen] = useState(first);
  return html`
    <details class="dataset" open=${open} onToggle=${(event) => setOpen(event.target.open)}>
      <summary>
        <b>${dataset.name || dataset.id.slice(0, 12)}</b>${" "}
        <span class="muted">
          ${amount(dataset.train)} ${dataset.unit} to train, ${amount(dataset.validation)} to validate ·${" "}
          ${dataset.form} · ${bytes(dataset.bytes)}
        </span>
      </summary>
      ${open && html`<${Samples} id=${dataset.id} />`}
    </details>`;
}

export function Datasets() {
  const answer = useAsked("api/v1/datasets");
  const [shown, more] = useSome(answer.data ?? [], 50);
  const list = () =>
    shown.length
      ? html`${shown.map((one, at) => html`<${Dataset} key=${one.id} dataset=${one} first=${!at} />`)}${more}`
      : html`<${Empty}>There is none yet: <code>dcnr data add</code> adds one.<//>`;
  return html`<${Card} title="Datasets"><${Asked} answer=${answer}>${list}<//><//>`;
}
