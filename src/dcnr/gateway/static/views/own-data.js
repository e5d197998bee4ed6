// Lets members download what the community has stored about them, and ask the organizers to erase it.

import { useWrite } from "../actions.js";
import { Failure } from "../failures.js";
import { send, useAction } from "../live.js";
import { Card } from "../parts.js";
import { t } from "../texts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";

async function download() {
  let { after, ...data } = await send("api/v1/me/data");
  while (after) {
    const page = await send(`api/v1/me/data?after=${after}`);
    data.submissions.push(...page.submissions);
    data.reviews.push(...page.reviews);
    after = page.after;
  }
  const href = URL.createObjectURL(new Blob([JSON.stringify(data, null, 2)], { type: "application/json" }));
  Object.assign(document.createElement("a"), { href, download: "my-data.json" }).click();
}

function Erasure({ me }) {
  const [stage, setStage] = useState(me.erasure);
  const hasChosen = useRef(false);
  const [request, { busy, error }] = useWrite(async (write, requested) => {
    const { erasure } = await write("api/v1/me/erasure", { requested });
    hasChosen.current = true;
    setStage(erasure);
  });
  // The profile may be some seconds old, and the reply to a request is newer than this one.
  const [refresh] = useAction(async () => {
    const { erasure } = await send("api/v1/me");
    if (!hasChosen.current) setStage(erasure);
  });
  useEffect(() => void refresh(), []);
  const requested = t(me.organizer ? "own_data.requested_by_organizer" : "own_data.requested");
  return html`
    <${Card} title=${t("own_data.erasure")}>
      <p>${t("own_data.erasure_help")}</p>
      <p class="muted">${t("own_data.erasure_remains")}</p>
      <div role="status">${stage && html`<p class="audience">${requested}</p>`}</div>
      <${Failure} error=${error} />
      <button class="quiet start" disabled=${busy} onClick=${() => request(!stage)}>
        ${stage ? t("own_data.take_back") : t("own_data.request")}
      </button>
    <//>`;
}

export function OwnData({ me }) {
  const [save, { busy, error }] = useAction(download);
  return html`
    <${Card}>
      <h1>${t("view.data")}</h1>
      <p>${t("own_data.help")}</p>
      <${Failure} error=${error} />
      <button class="start" disabled=${busy} onClick=${save}>${t("own_data.download")}</button>
    <//>
    <${Erasure} me=${me} />`;
}
