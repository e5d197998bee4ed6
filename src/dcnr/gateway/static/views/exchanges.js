// A picture of who exchanges data with whom in each session and split replica. It follows from reported roles, not from
// traffic.

import { useAsked } from "../live.js";
import { Asked, Card, Dot, Empty } from "../parts.js";
import { html } from "../vendor/htm-preact.js";
import { count, number } from "../words.js";
import { hostsOf, isDataParallel, sessionsOf } from "./runs.js";

const RING = 8; // More names do not fit around a ring on a phone, so one circle stands for the rest.
const REST = "rest";
const KINDS = {
  stage: "Activations; gradients flow back",
  twin: "Copies for a twin, which computes the same stage",
  gradient: "Gradients, directly or added up by other contributors; new weights flow back",
  replica: "Stages of one replica, which pass activations on; their order is not reported",
};

// A graph has `roles`, a map from machines to their roles in drawing order; `links` as [from, to, kind]; and `hubs` for
// its center.
function pipeline({ placement, twins }, vnodes) {
  const [roles, links] = [new Map(), []];
  for (const [at, host] of [...new Set(vnodes.map((vnode) => placement[vnode.id]))].entries()) {
    roles.set(host, `stage ${at + 1}`);
    if (twins[host]) roles.set(twins[host], `twin of stage ${at + 1}`);
  }
  for (const { id, sources } of vnodes)
    for (const [from, to] of sources.map((source) => [placement[source], placement[id]]))
      if (from !== to) links.push([from, to, "stage"], [from, twins[to], "twin"], [to, twins[from], "twin"]);
  return { roles, links, hubs: [] };
}

function dataParallel(hubs, contributors) {
  const roles = new Map([...contributors.map((id) => [id, "contributor"]), ...hubs.map((id) => [id, "updater"])]);
  return { roles, links: contributors.flatMap((id) => hubs.map((hub) => [id, hub, "gradient"])), hubs };
}

function splitReplica(ids) {
  const links = ids.flatMap((from, at) => ids.slice(at + 1).map((to) => [from, to, "replica"]));
  return { roles: new Map(ids.map((id) => [id, "stage"])), links, hubs: [] };
}

// Returns the graph's circles by id, with positions in percent, and its distinct lines. Only links that touch a
// `wanted` machine count.
function layout({ roles, links, hubs }, machines, wanted) {
  const kept = links.filter(
    ([from, to]) => from !== to && from in machines && to in machines && (wanted(from) || wanted(to)),
  );
  const linked = new Set(kept.flatMap((link) => link.slice(0, 2)));
  const ring = [...roles.keys()].filter((id) => linked.has(id) && !hubs.includes(id));
  const rest = new Set(ring.length > RING ? ring.splice(RING - 2, ring.length - RING + 1, REST) : []);
  const center = hubs.filter((id) => linked.has(id));
  // Two or three circles have more room in a row or triangle than around a center.
  const inner = ring.length > 2 ? center : [];
  const outer = inner.length ? ring : [...ring, ...center];
  const circles = new Map(inner.map((id, at) => [id, { x: 50 + 30 * (at - (inner.length - 1) / 2), y: 50 }]));
  for (const [at, id] of outer.entries()) {
    const angle = (2 * Math.PI * (at - 0.5)) / outer.length;
    circles.set(id, { x: 50 + 39 * Math.sin(angle), y: 50 - 50 * Math.cos(angle) });
  }
  const lines = new Map(
    kept.map((link) => link.map((id) => (rest.has(id) ? REST : id))).map((line) => [line.join(), line]),
  );
  return { circles, rest, lines: [...lines.values()].filter(([from, to]) => from !== to) };
}

function Graph({ graph, machines, wanted }) {
  const { circles, rest, lines } = layout(graph, machines, wanted);
  if (!lines.length) return html`<${Empty}>No exchange with another machine is reported.<//>`;
  const name = (id) => (id === REST ? `${number(rest.size)} more` : machines[id].name);
  function line([from, to, kind]) {
    const [a, b] = [circles.get(from), circles.get(to)];
    const until = (part) => ({
      x1: `${a.x}%`,
      y1: `${a.y}%`,
      x2: `${a.x + part * (b.x - a.x)}%`,
      y2: `${a.y + part * (b.y - a.y)}%`,
    });
    // The arrowhead is off center, so that those of opposite links do not meet.
    return html`
      <g class=${kind}>
        <line ...${until(1)} />
        <line ...${until(0.62)} stroke-opacity="0" marker-end=${kind === "replica" ? "none" : "url(#arrow)"} />
      </g>`;
  }
  const circle = ([id, { x, y }]) => html`
    <div key=${id} class=${y < 49 ? "above" : ""} style=${{ left: `${x}%`, top: `${y}%` }}>
      <${Dot} number=${machines[id]?.colour} hollow=${id !== REST && machines[id].state !== "working"} />
      ${id === REST ? html`<b>${name(id)}</b>` : html`<a href="#/machines/${id}" title=${name(id)}>${name(id)}</a>`}
      <span class="muted">${id === REST ? "machines" : graph.roles.get(id)}</span>
    </div>`;
  return html`
    <div class=${circles.size > 2 ? "graph" : "graph flat"}>
      <svg
        role="img"
        aria-label=${lines
          .map(([from, to, kind]) => `${name(from)} ${kind === "replica" ? "with" : "to"} ${name(to)}`)
          .join("; ")}
      >
        <marker
          id="arrow"
          markerUnits="userSpaceOnUse"
          markerWidth="10"
          markerHeight="10"
          refX="5"
          refY="5"
          orient="auto"
        >
          <path d="M0 0L10 5L0 10z" />
        </marker>
        ${lines.map(line)}
      </svg>
      ${[...circles].map(circle)}
    </div>
    ${Object.entries(KINDS).map(
      ([kind, text]) => lines.some((one) => one[2] === kind) && html`<p class="key ${kind}">${text}</p>`,
    )}`;
}

const Pipeline = ({ session, ...rest }) => html`
  <${Asked} answer=${useAsked(`api/v1/sessions/${session.id}/model`)}>
    ${({ vnodes }) => html`<${Graph} graph=${pipeline(session, vnodes)} ...${rest} />`}
  <//>`;

// `wanted`: says whether the exchanges of the machine with an id are shown.
export function Exchanges({ state, wanted }) {
  const { machines } = state;
  const drawn = (graph) => html`<${Graph} graph=${graph} machines=${machines} wanted=${wanted} />`;
  const figure = (key, title, kind, ids, picture) =>
    ids.some(wanted) &&
    html`
      <figure key=${key}>
        <figcaption><b>${title}</b> <span class="muted">${kind}, ${count(ids.length, "machine")}</span></figcaption>
        ${picture}
      </figure>`;
  function training(session) {
    const hosts = [...hostsOf(session), ...Object.values(session.twins)];
    if (!isDataParallel(session))
      return figure(
        session.id,
        session.title,
        "pipeline-parallel",
        hosts,
        html`<${Pipeline} session=${session} machines=${machines} wanted=${wanted} />`,
      );
    const graph = dataParallel(
      hosts,
      Object.keys(machines).filter((id) => machines[id].contributes.includes(session.id)),
    );
    return figure(session.id, session.title, "data-parallel", [...graph.roles.keys()], drawn(graph));
  }
  const figures = [
    ...sessionsOf(state)
      .filter((session) => session.working)
      .map(training),
    ...state.split_replicas.map(({ name, machines: ids }) =>
      figure(ids.join(), name, "split for inference", ids, drawn(splitReplica(ids))),
    ),
  ].filter(Boolean);
  return html`
    <${Card} title="Who exchanges data with whom" name="exchanges">
      ${figures}
      <p class="muted note">
        ${
          figures.length
            ? "The lines follow from the roles of the machines. They are not measured traffic."
            : "Nothing is trained here at the moment."
        }
      </p>
    <//>`;
}
