// The releases, and the provenance of one. A personal key only sees those that have been promoted.

import { useAsked } from "../live.js";
import { Asked, Card, Empty, Facts, Table } from "../parts.js";
import { html } from "../vendor/htm-preact.js";
import { bytes, count, moment } from "../words.js";

const Current = ({ release }) => release.current && html`<span class="state running">current</span>`;
const Name = ({ release }) =>
  html`<th scope="row"><a href="#/releases/${release.id}">${release.name}</a> <${Current} release=${release} /></th>`;

function recipeOf(origin) {
  try {
    return JSON.parse(origin.recipe);
  } catch {
    return null; // An imported model has none.
  }
}

function provenance({ origin, ...release }) {
  const recipe = recipeOf(origin);
  const hub = origin.base_hub ?? origin.hub;
  const revision = origin.base_revision ?? origin.revision;
  const base = [
    origin.base !== hub && origin.base,
    hub && `${hub}${revision ? `, revision ${revision.slice(0, 12)}` : ""}`,
  ]
    .filter(Boolean)
    .join(", from ");
  return html`
    <${Card} name="provenance">
      <h1>${release.name} <${Current} release=${release} /></h1>
      <${Facts} rows=${[
        ["Added", moment(release.added_unix_s)],
        ["Base model", base || (origin.session ? "none, it was trained from scratch" : "imported from a folder")],
        ["License", release.licence || "not known"],
        ["Data", origin.data && `${origin.data}, ${count(origin.examples, "training example")}`],
        ["Training", origin.step && `${count(origin.step, "step")}${release.lora && `; LoRA ${release.lora}`}`],
        ["Base precision in training", recipe?.lora && (recipe.lora.base_precision ?? "float32")],
        ...Object.entries(release.contributions),
        ["Id", release.id],
      ]} />
      ${recipe && html`<details><summary>Recipe</summary><pre>${JSON.stringify(recipe, null, 2)}</pre></details>`}
    <//>`;
}

const Provenance = ({ id }) => html`
  <p><a href="#/releases">← All releases</a></p>
  <${Asked} answer=${useAsked(`api/v1/releases/${id}`)}>${provenance}<//>`;

const Promoted = () => html`
  <${Asked} answer=${useAsked("api/v1/releases")}>
    ${({ releases }) =>
      releases.length
        ? html`
          <${Table} label="Releases" head=${["Name", "Added"]}>
            ${releases.map((one) => html`<tr><${Name} release=${one} /><td>${moment(one.added_unix_s)}</td></tr>`)}
          <//>`
        : html`<${Empty}>No release has been promoted yet.<//>`}
  <//>`;

const All = ({ releases }) =>
  releases.length
    ? html`
      <${Table} label="Releases" head=${["Name", "Model", "Size", "Added", "License", "From"]}>
        ${releases.map(
          (one) => html`
            <tr key=${one.id}>
              <${Name} release=${one} />
              <td>${one.model}</td>
              <td>${bytes(one.bytes)}</td>
              <td>${moment(one.added_unix_s)}</td>
              <td>${one.licence || "–"}</td>
              <td>${one.origin || "–"}</td>
            </tr>`,
        )}
      <//>`
    : html`
      <${Empty}>
        A release is a model's weights under a name. There is none yet: <code>dcnr model promote</code> makes one.
      <//>`;

export const Releases = ({ state, subject }) =>
  subject
    ? html`<${Provenance} id=${subject} />`
    : html`
      <${Card} title="Releases">${state ? html`<${All} releases=${state.releases} />` : html`<${Promoted} />`}<//>`;
