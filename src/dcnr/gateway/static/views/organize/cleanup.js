// Frees space on the server: shows what no version of the model needs, and then deletes exactly that.

import { Confirm } from "../../dialogs.js";
import { Failure } from "../../failures.js";
import { useAction } from "../../live.js";
import { Card } from "../../parts.js";
import { t } from "../../texts.js";
import { html, useState } from "../../vendor/htm-preact.js";
import { bytes } from "../../words.js";
import { decide, organize } from "./parts.js";

const KINDS = {
  session: "cleanup.session",
  dataset: "cleanup.dataset",
  release: "cleanup.release",
  uploads: "cleanup.uploads",
  encoder: "cleanup.encoder",
};
const REASONS = {
  session: { released: "cleanup.session_released", empty: "cleanup.empty", unreleased: "cleanup.unreleased" },
  dataset: { released: "cleanup.dataset_released", unreleased: "cleanup.unreleased" },
  release: { lost: "cleanup.lost", closed: "cleanup.closed" },
};

const total = (items) => bytes(items.reduce((sum, item) => sum + item.size_bytes, 0));

const Item = ({ kind, name, reason, size_bytes }) => html`
  <li class="entry">
    <p>
      <b><bdi>${t(KINDS[kind] ?? "cleanup.uploads", { name })}</bdi></b>
      <span class="muted note">${t(REASONS[kind]?.[reason] ?? "cleanup.unused")}</span>
    </p>
    <span>${bytes(size_bytes)}</span>
  </li>`;

function Plan({ plan, busy, error, onUnreleased, onDelete, onClose }) {
  const { items, unreleased, withUnreleased, waiting_bytes } = plan;
  return html`
    <${Confirm}
      title=${t("cleanup.title")}
      action=${items.length ? t("cleanup.delete_size", { size: total(items) }) : t("cleanup.delete")}
      disabled=${busy || !items.length}
      onConfirm=${onDelete}
      onClose=${onClose}
    >
      <p>${items.length ? t("cleanup.warning") : t("cleanup.nothing")}</p>
      <ul>${items.map((item) => html`<${Item} key=${item.id} ...${item} />`)}</ul>
      ${
        unreleased > 0 &&
        html`
          <label class="check">
            <input type="checkbox" checked=${withUnreleased} disabled=${busy} onChange=${onUnreleased} />
            <span>${t("cleanup.with_unreleased", { count: unreleased })}</span>
          </label>`
      }
      ${waiting_bytes > 0 && html`<p class="muted note">${t("cleanup.waiting", { size: bytes(waiting_bytes) })}</p>`}
      <${Failure} error=${error} />
    <//>`;
}

export function Cleanup({ onFreed }) {
  const [plan, setPlan] = useState(null);
  const [outcome, setOutcome] = useState([]);
  const [look, { busy, error }] = useAction(async (withUnreleased) => {
    setOutcome([]);
    setPlan({ ...(await organize(`cleanup?unreleased=${Number(withUnreleased)}`)), withUnreleased });
  });
  async function remove(write) {
    const items = plan.items.map(({ id }) => ({ id }));
    const { kept } = await decide(write, "cleanup/delete", { items });
    const gone = plan.items.filter(({ id }) => !kept.includes(id));
    setOutcome([
      t("cleanup.deleted", { size: total(gone) }),
      gone.some(({ kind }) => kind === "release") && t("cleanup.delayed"),
      kept.length > 0 && t("cleanup.kept"),
    ]);
    onFreed();
  }
  return html`
    <${Card} title=${t("cleanup.title")}>
      <p class="muted">${t("cleanup.help")}</p>
      <p role="status">${outcome.filter(Boolean).join(" ")}</p>
      <${Failure} error=${!plan && error} />
      <div class="row"><button disabled=${busy} onClick=${() => look(false)}>${t("cleanup.look")}</button></div>
    <//>
    ${
      plan &&
      html`
        <${Plan}
          plan=${plan}
          busy=${busy}
          error=${error}
          onUnreleased=${() => look(!plan.withUnreleased)}
          onDelete=${remove}
          onClose=${() => setPlan(null)}
        />`
    }`;
}
