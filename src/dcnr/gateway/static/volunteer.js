// The volunteer's dashboard, of `dcnr join --http`: what this machine does, and what its volunteer lets it do.
import { html, render, useState } from "./vendor/htm-preact.js";
import { ask, useLive } from "./live.js";
import { Banner, Card, Empty, Facts, Header } from "./parts.js";
import { bytes, count, duration, flop, moment, sentence } from "./words.js";

const GIB = 2 ** 30;

function Limits({ state, fixed, change }) {
  function submit(event) {
    event.preventDefault();
    const { memory, threads } = event.target.elements;
    change({ memory_bytes: Math.round(memory.value * GIB), threads: Number(threads.value) });
  }
  return html`
    <${Card} title="What you offer">
      <form class="limits" onSubmit=${submit}>
        <label>Memory in GiB <span class="muted">(this machine has ${bytes(state.total_bytes)})</span>
          <input name="memory" type="number" required step="any" min="0.01" max=${state.total_bytes / GIB} defaultValue=${+(state.memory_bytes / GIB).toFixed(2)} />
        </label>
        <label>Threads <span class="muted">(it has ${count(state.cores, "core")})</span>
          <input name="threads" type="number" required min="1" max=${Math.max(state.cores, state.threads)} defaultValue=${state.threads} />
        </label>
        <button disabled=${fixed}>Apply</button>
      </form>
      <p class="muted">It hands over its work and starts again with these limits, which also apply to later starts.</p>
    <//>`;
}

function Machine({ state, broken, restarting, onOffered }) {
  const [error, setError] = useState("");
  const change = (body, done) => ask("api/v1/settings", { body }).then(() => (setError(""), done?.()), (failure) => setError(failure.message));
  const word = restarting ? "Starting again" : broken ? "Unknown" : state.paused ? "Paused" : state.working ? "Working" : "Waiting";
  const fixed = restarting || Boolean(broken);
  const paused = state.working ? "It hands over its work, and then stops computing." : "It computes nothing until you resume it.";
  return html`
    ${error && html`<div role="alert"><${Banner} tone="bad" title="Nothing was changed.">${sentence(error)}<//></div>`}
    <${Card} name="training">
      <p class="state ${word === "Working" ? "running" : "stopped"}">${word}</p>
      <div class="row spread">
        <h1>${state.name}</h1>
        <button disabled=${fixed} onClick=${() => change({ paused: !state.paused })}>${state.paused ? "Resume" : "Pause"}</button>
      </div>
      <p role="status">${!fixed && (state.paused ? paused : html`${sentence(state.doing)} <span class="muted">Since ${moment(state.doing_unix_s)}.</span>`)}</p>
      ${!fixed && !state.paused && state.doing.includes("VNode") && html`<p class="muted">A VNode is one node of the model's graph, such as a linear layer.</p>`}
      <${Facts} large rows=${[
        ["Taking part for", duration(state.unix_s - state.started_unix_s)],
        ["Processor time given", duration(state.processor_s)],
        ["Memory in use", bytes(state.resident_bytes)],
        ["Validated work", state.credit_known ? flop(state.validated_flops) : "…"],
      ]} />
      <${Facts} rows=${[
        ["For", `The community ${state.community}`],
        ["Its share", state.rank && `Number ${state.rank} of ${count(state.credited, "machine")} with validated work`],
        ["Trust", sentence(state.trust)],
      ]} />
    <//>
    <${Limits} key=${state.started_unix_s} state=${state} fixed=${fixed} change=${(body) => change(body, onOffered)} />`;
}

function Page() {
  const { state, broken } = useLive(0);
  // The PNode may end before it has said that it starts again, so the dashboard remembers which start it has asked to end.
  const [ending, setEnding] = useState(null);
  const restarting = Boolean(state) && (state.restarting || state.started_unix_s === ending);
  const banner = restarting
    ? html`<${Banner} tone="warning" title="The PNode is starting again.">It measures its speed first, which takes up to a minute.<//>`
    : broken && html`<${Banner} tone="warning" title="The PNode does not answer.">This dashboard reconnects when <code>dcnr join</code> runs.<//>`;
  return html`
    <${Header} live=${state && !broken}><span class="muted">This machine</span><//>
    <main class="narrow">
      <div class="banners" role="status">${banner}</div>
      ${state
        ? html`<${Machine} state=${state} broken=${broken} restarting=${restarting} onOffered=${() => setEnding(state.started_unix_s)} />`
        : html`<${Empty}>Connecting…<//>`}
    </main>`;
}

render(html`<${Page} />`, document.getElementById("page"));
