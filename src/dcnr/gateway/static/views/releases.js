// The releases, and the provenance of one. A personal key only sees those that have been promoted.

import { useAsked } from "../live.js";
import { Asked, Card, Empty, Facts, Table } from "../parts.js";
import { locale, rich, t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { bytes, moment } from "../words.js";
import { OUTCOMES, percent } from "./tally.js";

const ID_CHARACTERS = 12;
const LOSS = new Intl.NumberFormat(locale, { minimumFractionDigits: 4 });
const COLUMNS = [
  t("releases.name"),
  t("view.model"),
  t("releases.size"),
  t("releases.added"),
  t("releases.license"),
  t("releases.origin"),
];

const Current = ({ release }) => release.current && html`<span class="state running">${t("releases.current")}</span>`;
const Name = ({ release }) =>
  html`<th scope="row"><a href="#/releases/${release.id}">${release.name}</a> <${Current} release=${release} /></th>`;

function recipeOf(origin) {
  try {
    return JSON.parse(origin.recipe);
  } catch {
    return null; // An imported model has none.
  }
}

function baseOf(origin) {
  const revision = (origin.base_revision ?? origin.revision)?.slice(0, ID_CHARACTERS);
  const hub = origin.base_hub ?? origin.hub;
  const source = hub && revision ? t("releases.revision", { hub, revision }) : hub;
  const base = origin.base !== hub && origin.base;
  if (base && source) return t("releases.base_from", { base, source });
  return base || source || (origin.session ? t("releases.from_scratch") : t("releases.from_folder"));
}

// `unnamed`: the key of the text that counts those who have not agreed to be named.
function credits({ named, others }, unnamed = "releases.unnamed_people") {
  const parts = [named.join(", "), others > 0 && t(unnamed, { count: others })];
  return new Intl.ListFormat(locale).format(parts.filter(Boolean));
}

// The rows about those who have contributed to a release that was trained here.
function contributions({ dataset, dataset_version: version, audits, validation_losses: losses, ...release }) {
  const handle = dataset && t("releases.handle", { handle: dataset.slice(0, ID_CHARACTERS) });
  const unaudited = release.community ? t("releases.not_recorded") : t("releases.no_audits");
  const lossAt = ([step, loss]) => t("releases.loss_at", { step, loss: LOSS.format(loss) });
  return [
    [t("releases.dataset"), version ? `community-v${version}, ${handle}` : handle],
    [t("releases.authors"), credits(release.authors)],
    [t("releases.reviewers"), credits(release.reviewers)],
    [t("view.machines"), credits(release.machines, "releases.unnamed_machines")],
    [t("releases.volunteers"), credits(release.volunteers)],
    [t("releases.audits"), audits ? t("releases.audited", audits) : unaudited],
    [t("releases.loss"), losses.map(lossAt).join(", ") || t("releases.not_measured")],
  ];
}

const uncheckedSteps = (steps) =>
  t("releases.unchecked_steps", { ...steps, session: steps.session.slice(0, ID_CHARACTERS) });

function resultOf(vote) {
  const [share, low, high] = [vote.share, ...vote.interval].map(percent);
  const sentences = [
    t("releases.vote_result", { ...vote, outcome: OUTCOMES[vote.outcome][1] }),
    t("tally.counts", { ...vote, count: vote.for_candidate }),
    vote.share !== null && t("releases.vote_share", { share, low, high }),
  ];
  return sentences.filter(Boolean).join(" ");
}

function provenance({ origin, ...release }) {
  const recipe = recipeOf(origin);
  const lora = release.lora && `; LoRA ${release.lora}`;
  return html`
    <${Card} name="provenance">
      <h1>${release.name} <${Current} release=${release} /></h1>
      <${Facts} rows=${[
        [t("releases.added"), moment(release.added_unix_s)],
        [t("releases.base"), baseOf(origin)],
        [t("releases.license"), release.licence || t("releases.unknown")],
        [t("releases.data"), origin.data && `${origin.data}, ${t("releases.examples", { count: origin.examples })}`],
        [t("releases.training"), origin.step && t("releases.steps", { count: origin.step }) + lora],
        [t("releases.precision"), recipe?.lora && (recipe.lora.base_precision ?? "float32")],
        ...(release.machines ? contributions(release) : []),
        [t("releases.unchecked"), release.unchecked?.map(uncheckedSteps).join(" ")],
        [t("releases.vote"), release.vote && resultOf(release.vote)],
        [t("releases.id"), release.id],
      ]} />
      ${
        recipe &&
        html`
          <details>
            <summary>${t("releases.recipe")}</summary><pre tabindex="0">${JSON.stringify(recipe, null, 2)}</pre>
          </details>`
      }
    <//>`;
}

const Provenance = ({ id }) => html`
  <p><a href="#/releases">${t("releases.all")}</a></p>
  <${Asked} answer=${useAsked(`api/v1/releases/${id}`)}>${provenance}<//>`;

const Promoted = () => html`
  <${Asked} answer=${useAsked("api/v1/releases")}>
    ${({ releases }) =>
      releases.length
        ? html`
          <${Table} label=${t("view.releases")} head=${[t("releases.name"), t("releases.added")]}>
            ${releases.map((one) => html`<tr><${Name} release=${one} /><td>${moment(one.added_unix_s)}</td></tr>`)}
          <//>`
        : html`<${Empty}>${t("releases.none")}<//>`}
  <//>`;

const All = ({ releases }) =>
  releases.length
    ? html`
      <${Table} label=${t("view.releases")} head=${COLUMNS}>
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
        ${rich("releases.none_for_operators", { command: html`<code>dcnr model promote</code>` })}
      <//>`;

export const Releases = ({ state, subject }) =>
  subject
    ? html`<${Provenance} id=${subject} />`
    : html`
      <${Card} title=${t("view.releases")}>
        ${state ? html`<${All} releases=${state.releases} />` : html`<${Promoted} />`}
      <//>`;
