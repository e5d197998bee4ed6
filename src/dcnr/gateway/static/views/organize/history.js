// The history of documents, from which an organizer restores a replaced or pruned version.

import { useWrite } from "../../actions.js";
import { Failure } from "../../failures.js";
import { Card, Search, useSome } from "../../parts.js";
import { useReport } from "../../report.js";
import { Corrections, Notice } from "../../submissions.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { describeVersion, Removal } from "../documents.js";

const VERSIONS_AT_ONCE = 5;

function Version({ version, busy, onRestore, onRemove }) {
  const { in_use: inUse, days_left: days } = version;
  return html`
    <li class="entry version" aria-label="${version.name} #${version.number}">
      <p>
        <bdi>${describeVersion(version)}</bdi>
        <span class="muted note">
          ${t(inUse ? "history.replaced" : "history.retired")}${" "}
          ${days === null ? t("history.stays") : t("history.days_left", { count: days })}
        </span>
      </p>
      <div class="row">
        <button class="quiet" disabled=${busy} onClick=${() => onRestore(version)}>${t("history.restore")}</button>
        <button class="quiet" onClick=${() => onRemove(version)}>${t("documents.remove")}</button>
      </div>
    </li>`;
}

export function History({ versions, reload }) {
  const [wanted, setWanted] = useState("");
  const [removing, setRemoving] = useState(null);
  const [outcome, setOutcome] = useReport();
  const [restore, { busy, error }] = useWrite(async (write, { id, seen, name }) => {
    setOutcome(null);
    const reply = await write("api/v1/organize/documents/restore", { id, seen }).finally(reload);
    setOutcome(html`<p role="status">${t("history.restored", { name })}</p><${Corrections} reply=${reply} />`);
  });
  const found = versions.filter(({ name }) => name.toLowerCase().includes(wanted.trim().toLowerCase()));
  const [shown, more] = useSome(found.reverse(), VERSIONS_AT_ONCE);
  if (!versions.length && !outcome && !error && !removing) return null;
  return html`
    <${Card} title=${t("history.title")}>
      <p class="muted">${t("history.help")}</p>
      ${
        (wanted || versions.length > VERSIONS_AT_ONCE) &&
        html`<${Search} label=${t("history.find")} value=${wanted} onInput=${setWanted} />`
      }
      <${Notice} about=${error ?? outcome}><${Failure} error=${error} />${outcome}<//>
      <ul>
        ${shown.map(
          (version) => html`
            <${Version} key=${version.id} ...${{ version, busy }} onRestore=${restore} onRemove=${setRemoving} />`,
        )}
      </ul>
      ${more}
      ${
        removing &&
        html`
          <${Removal}
            document=${removing}
            onRemoved=${setOutcome}
            onChanged=${reload}
            onClose=${() => setRemoving(null)}
          />`
      }
    <//>`;
}
