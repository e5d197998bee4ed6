// The model of a session, in the colours of the machines that host its VNodes.

import { useAsked } from "../live.js";
import { Asked, Card, colour, Dot, Empty, Table, useSome } from "../parts.js";
import { html, useMemo, useState } from "../vendor/htm-preact.js";
import { amount, count, number } from "../words.js";
import { hostsOf, isDataParallel, sessionsOf } from "./runs.js";

const HOSTS = 24;

// Neighbours whose ids begin with the same numbered word, as block_3_norm and block_3_mlp, are one block.
function blocksOf(vnodes) {
  const blocks = [];
  for (const vnode of vnodes) {
    const name = /^(.*?\d+)[_.]/.exec(vnode.id)?.[1] ?? vnode.id;
    if (blocks.at(-1)?.name !== name) blocks.push({ name, vnodes: [] });
    blocks.at(-1).vnodes.push(vnode);
  }
  return blocks;
}

const sum = (vnodes, figure) => vnodes.reduce((total, vnode) => total + vnode[figure], 0);

// A bar with one piece per run of VNodes on the same machine; widths are proportional to FLOP.
function Strip({ vnodes, host }) {
  const pieces = [];
  for (const vnode of vnodes) {
    if (!pieces.length || pieces.at(-1).host !== host(vnode)) pieces.push({ host: host(vnode), flops: 0 });
    pieces.at(-1).flops += vnode.flops + 1;
  }
  return html`
    <span class="strip" aria-hidden="true">
      ${pieces.map(
        (piece) => html`<span style=${{ flexGrow: String(piece.flops), background: colour(piece.host?.colour) }} />`,
      )}
    </span>`;
}

function Block({ block, host }) {
  const [open, setOpen] = useState(false);
  const hosts = [...new Set(block.vnodes.map((vnode) => host(vnode)?.name ?? "not placed"))];
  const parameters = sum(block.vnodes, "parameters");
  return html`
    <details class="block" onToggle=${(event) => setOpen(event.target.open)}>
      <summary>
        <b>${block.name}</b><${Strip} vnodes=${block.vnodes} host=${host} />
        <span>${hosts.length > 2 ? count(hosts.length, "machine") : hosts.join(", ")}</span>
        <span class="muted">${parameters > 0 && `${amount(parameters)} parameters`}</span>
      </summary>
      ${
        open &&
        html`
          <${Table} label=${block.name} head=${["VNode", "Machine", "Type", "Parameters", "Output"]}>
            ${block.vnodes.map(
              (vnode) => html`
                <tr>
                  <td>${vnode.id}</td><td><${Dot} number=${host(vnode)?.colour} /> ${host(vnode)?.name}</td>
                  <td>${vnode.type}</td><td>${number(vnode.parameters)}</td><td>${vnode.shape.join(" × ")}</td>
                </tr>`,
            )}
          <//>`
      }
    </details>`;
}

function Placement({ model, session, machines }) {
  const [blocks, more] = useSome(
    useMemo(() => blocksOf(model.vnodes), [model]),
    60,
  );
  const host = (vnode) => machines[session.placement[vnode.id]];
  const hosts = hostsOf(session).filter((id) => id in machines);
  const dataParallel = isDataParallel(session);
  const twin = (id) => machines[session.twins[id]] && `, the same on ${machines[session.twins[id]].name}`;
  return html`
    <p class="muted">
      ${amount(sum(model.vnodes, "parameters"))} parameters in ${count(model.vnodes.length, "VNode")},${" "}
      ${model.precision}${!dataParallel && `, on ${count(hosts.length, "machine")}`}. A VNode is one node of the model's
      graph, such as a linear layer. Data flows from the first to the last; the widths show how much each computes.
      ${
        dataParallel &&
        " This is data-parallel training: the updater is shown, and every contributor has a copy of the whole model."
      }
    </p>
    <div class="whole"><${Strip} vnodes=${model.vnodes} host=${host} /></div>
    <p class="legend">
      ${hosts.slice(0, HOSTS).map(
        (id) => html`
          <span>
            <${Dot} number=${machines[id].colour} /><a href="#/machines/${id}">${machines[id].name}</a>${twin(id)}
          </span>`,
      )}
      ${hosts.length > HOSTS && html`<span>and ${number(hosts.length - HOSTS)} more</span>`}
    </p>
    ${blocks.map((block, at) => html`<${Block} key=${at} block=${block} host=${host} />`)}${more}`;
}

function OfSession({ session, machines }) {
  const answer = useAsked(`api/v1/sessions/${session.id}/model`);
  return html`
    <${Asked} answer=${answer}>
      ${(model) => html`<${Placement} model=${model} session=${session} machines=${machines} />`}
    <//>`;
}

export function Model({ state }) {
  const [chosen, choose] = useState("");
  const sessions = sessionsOf(state);
  const session = sessions.find((one) => one.id === chosen) ?? sessions[0];
  if (!session) return html`<${Card} title="Model"><${Empty}>There is no session yet.<//><//>`;
  const select = html`
    <select aria-label="Session" value=${session.id} onChange=${(event) => choose(event.target.value)}>
      ${sessions.map((one) => html`<option key=${one.id} value=${one.id}>${one.title}</option>`)}
    </select>`;
  return html`
    <${Card} title=${session.model} aside=${sessions.length > 1 && select}>
      <${OfSession} session=${session} machines=${state.machines} />
    <//>`;
}
