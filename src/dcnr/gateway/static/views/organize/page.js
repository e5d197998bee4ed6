// The organizers' page: what needs attention, and the sections in which it is done.

import { Failure } from "../../failures.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, Empty } from "../../parts.js";
import { Waits } from "../../standbys.js";
import { t } from "../../texts.js";
import { html } from "../../vendor/htm-preact.js";
import documents from "./documents.js";
import erasure from "./erasure.js";
import health from "./health.js";
import model from "./model.js";
import people from "./people.js";

// A section has a `route` below `#/organize/`, a `title`, a line of `help`, and a `View` that gets the profile as `me`.
// Its `attention()` resolves to what an organizer should look at, each a `text`, and `urgent` if members suffer.
const SECTIONS = [people, documents, model, health, erasure];

// The sections ask in turn, because a person may only have a few open requests. One that fails hides no other.
async function loadAttention() {
  const items = [];
  let failed;
  for (const { route, attention } of SECTIONS) {
    try {
      items.push(...(await attention()).map((item) => ({ ...item, route })));
    } catch (error) {
      failed ??= error;
    }
  }
  items.sort((first, second) => Boolean(second.urgent) - Boolean(first.urgent));
  return { items, failed };
}

const Attention = ({ items, failed }) => html`
  <${Failure} error=${failed} />
  ${!items.length && !failed && html`<${Empty}>${t("organize.all_well")}<//>`}
  <ul class="attention">
    ${items.map(
      ({ text, urgent, route }) => html`<li><a class=${urgent && "urgent"} href="#/organize/${route}">${text}</a></li>`,
    )}
  </ul>`;

function Start() {
  const [answer] = useLoaded(loadAttention);
  return html`
    <${Card}>
      <h1>${t("organize.attention")}</h1>
      <${Asked} answer=${answer}>${(data) => html`<${Attention} ...${data} />`}<//>
    <//>
    <ul class="sections">
      ${SECTIONS.map(
        ({ route, title, help }) => html`
          <li><a class="card" href="#/organize/${route}"><b>${title}</b><span class="muted">${help}</span></a></li>`,
      )}
    </ul>`;
}

export function Organize({ me, subject }) {
  const section = SECTIONS.find(({ route }) => route === subject);
  if (me.waits_for) return html`<${Waits} me=${me} what=${t("organize.waits")} />`;
  if (!section) return html`<${Start} />`;
  return html`
    <div class="row spread"><h1>${section.title}</h1><a class="back" href="#/organize">${t("organize.back")}</a></div>
    <${section.View} key=${section.route} me=${me} />`;
}
