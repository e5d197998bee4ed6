// The list of machines, and the details of one.
import { html, useState } from "../vendor/htm-preact.js";
import { Card, Dot, Empty, Facts, Search, colour, useSome } from "../parts.js";
import { bytes, count, flop, number, sentence, share } from "../words.js";

const ORDER = ["silent", "working", "waiting", "paused", "quarantined", "gone", "excluded"];
const UPLINK_SOURCES = { measured: "measured", limited: "the limit of its volunteer", assumed: "assumed from other machines" };
const TRUST = {
  local: "Not checked: the network has one owner",
  certified: "Trusted: an operator of the community certifies it",
  untrusted: "Untrusted: no operator certifies it, so its results are audited more often",
};

// The machines in the order of the list: working ones first, then by the FLOP that they have computed.
export const ranked = (state) =>
  Object.entries(state.machines)
    .map(([id, machine]) => ({ id, ...machine }))
    .sort((a, b) => ORDER.indexOf(a.state) - ORDER.indexOf(b.state) || b.flops - a.flops || a.colour - b.colour);

export const MachineList = ({ machines, total }) =>
  machines.length
    ? html`
      <ul class="machines">
        ${machines.map((one) => html`
          <li key=${one.id} class=${one.state}>
            <${Dot} number=${one.colour} hollow=${one.state !== "working"} />
            <a href="#/machines/${one.id}">${one.name}</a>
            <span class="done">${one.flops ? html`${share(one.flops, total)} <span class="muted">of the work so far</span>` : ""}</span>
            <span class="doing">${one.doing}</span>
            <span class="bar" title=${flop(one.flops)}><span style=${{ width: `${(100 * one.flops) / (total || 1)}%`, background: colour(one.colour) }} /></span>
          </li>`)}
      </ul>`
    : html`<${Empty}>There is no machine here.<//>`;

const Machine = ({ machine, id, total }) => html`
  <p><a href="#/machines">← All machines</a></p>
  <${Card} name="training">
    <h1><${Dot} number=${machine.colour} hollow=${machine.state !== "working"} /> ${machine.name}</h1>
    <p>${sentence(machine.doing)} <span class="muted">${sentence(machine.why)}</span></p>
    <${Facts} large rows=${[
      ["Speed", `${number(machine.gflops)} GFLOP/s`],
      ["Memory offered", bytes(machine.memory_bytes)],
      ["Computed", flop(machine.flops)],
      ["Share of the work", share(machine.flops, total)],
    ]} />
    <${Facts} rows=${[
      ["Group", machine.members > 0 && `It leads ${count(machine.members, "other machine")}, whose threads and memory are included`],
      ["Threads", number(machine.threads)],
      ["GPU", machine.gpu && `${machine.gpu}, ${bytes(machine.gpu_bytes)}, for sessions with --exact mixed`],
      ["Memory free", bytes(machine.free_bytes)],
      ["Uplink", machine.upload_source ? `Sends ${number(Math.round(machine.upload_bytes_per_s / 12500) / 10)} Mbit/s, ${UPLINK_SOURCES[machine.upload_source]}` : "Not known to be slower than a local network"],
      ["Trust", TRUST[machine.trust]],
      ["Validated work", "audits" in machine && `${flop(machine.validated_flops)}; ${count(machine.audits, "audit")} passed in a row, ${count(machine.quarantines, "quarantine")}`],
      ["Address", machine.address],
      ["Numeric class", machine.numeric_class],
      ["Id", id],
    ]} />
  <//>`;

export function Machines({ state, subject }) {
  const [query, setQuery] = useState("");
  const matches = ranked(state).filter((one) => `${one.name} ${one.state} ${one.id}`.toLowerCase().includes(query.toLowerCase()));
  const [shown, more] = useSome(matches, 60);
  const { machines, threads, memory_bytes, flops } = state.totals;
  if (subject in state.machines) return html`<${Machine} machine=${state.machines[subject]} id=${subject} total=${flops} />`;
  return html`
    <${Card} title="Machines" name="wide" aside=${html`<${Search} label="Find a machine" value=${query} onInput=${setQuery} />`}>
      <p class="muted">${count(machines, "machine")} with ${count(threads, "thread")} and ${bytes(memory_bytes)}. Computed so far: ${flop(flops)}.</p>
      <${MachineList} machines=${shown} total=${flops} />${more}
    <//>`;
}
