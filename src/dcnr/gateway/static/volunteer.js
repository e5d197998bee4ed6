// The volunteer's dashboard, of `dcnr join --http`: what this machine does, and what its volunteer lets it do.

import { useWrite } from "./actions.js";
import { explanation } from "./failures.js";
import { useLive } from "./live.js";
import { Banner, Card, Empty, Facts, Header } from "./parts.js";
import { html, render, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { bytes, count, duration, flop, moment, sentence } from "./words.js";

const SWITCHES = [
  ["mains_only", "Only on mains power"],
  ["idle_only", "Only while other programs leave the processor idle"],
  ["keep_awake", "Keep this machine awake while it computes"],
  ["keep_serving", "Keep this machine awake on mains power while it hosts a model"],
];

// The limits that are typed as text: name, title, hint, and what an empty field means.
const textFields = (state) => [
  ["cpu", "Share of processor time", "such as 50%", "100%"],
  ["memory", "Memory", `this machine has ${bytes(state.total_bytes)}`, bytes(state.memory_bytes)],
  ["disk", "Disk space", "such as 20GiB", "default"],
  ["traffic", "Traffic per month", "such as 100GiB", "unlimited"],
  ["up", "Upload per second", "such as 500KiB", "unlimited"],
  ["down", "Download per second", "such as 2MiB", "unlimited"],
  ["hours", "Hours", "such as mon-fri 18-8; sat-sun", "all"],
];

const saveSettings = (write, body) => write("api/v1/settings", body, { once: true });

// The message of a refused limit begins with its name, the error's `param`. The page calls it by its `titles`.
function Refusal({ error, titles = {} }) {
  if (!error) return null;
  const title = titles[error.param];
  const message = title ? error.message.replace(error.param, title) : error.message;
  return html`
    <div role="alert">
      <${Banner} tone="bad" title=${error.status ? "Nothing was changed." : ""}>
        ${error.status ? sentence(message) : explanation(error)}
      <//>
    </div>`;
}

function Limits({ state, fixed, onRestart }) {
  // Only the fields that the volunteer has edited are sent, so that the others follow `dcnr limits`.
  const [edited, setEdited] = useState({});
  const [sent, setSent] = useState(null);
  const seen = useRef({}); // What each edited field showed before.
  const refusal = useRef();
  const current = { ...state.limits, threads: state.threads };
  const saved = { ...current, ...(sent?.before === JSON.stringify(current) && sent.edited) };
  const shown = { ...saved, ...edited };
  function edit(name, value) {
    // Directly after saving, the state still has the value before hers.
    if (!(name in edited) && saved[name] === current[name]) seen.current[name] = current[name] ?? null;
    setEdited({ ...edited, [name]: value });
  }
  const [save, { busy, error }] = useWrite(async (write) => {
    const { threads = state.threads, ...limits } = edited;
    await saveSettings(write, { limits, threads: Number(threads), seen: seen.current }).catch((thrown) => {
      if (thrown.reply) seen.current = {}; // She has been told, so the next attempt overwrites.
      throw thrown;
    });
    seen.current = {};
    setSent({ edited: edited, before: JSON.stringify(current) });
    setEdited((newer) => Object.fromEntries(Object.entries(newer).filter(([name, value]) => value !== edited[name])));
    if (Number(threads) !== state.threads) onRestart();
  });
  useEffect(() => void (error && refusal.current.scrollIntoView({ block: "nearest" })), [error]);
  function submit(event) {
    event.preventDefault();
    save();
  }
  const titles = { ...Object.fromEntries(textFields(state)), threads: "Threads" };
  return html`
    <${Card} title="What you offer">
      <form class="limits" onSubmit=${submit}>
        ${textFields(state).map(
          ([name, title, hint, unset]) => html`
            <label key=${name}>
              ${title} <span class="muted">(${hint})</span>
              <input
                name=${name}
                placeholder=${unset}
                aria-invalid=${error?.param === name}
                value=${shown[name] ?? ""}
                onInput=${(event) => edit(name, event.target.value)}
              />
            </label>`,
        )}
        <label>
          Threads <span class="muted">(it has ${count(state.cores, "core")})</span>
          <input
            name="threads"
            type="number"
            required
            min="1"
            max=${Math.max(state.cores, state.threads)}
            value=${shown.threads}
            onInput=${(event) => edit("threads", event.target.value)}
          />
        </label>
        ${SWITCHES.map(
          ([name, title]) => html`
            <label key=${name} class="switch">
              <input
                name=${name}
                type="checkbox"
                checked=${Boolean(shown[name])}
                onChange=${(event) => edit(name, event.target.checked)}
              />${" "}
              ${title}
            </label>`,
        )}
        <button disabled=${fixed || busy}>Apply</button>
        <span role="status" class="muted">${sent && !Object.keys(edited).length && "Saved."}</span>
      </form>
      <div ref=${refusal}><${Refusal} error=${error} titles=${titles} /></div>
      <p class="muted">
        Limits apply within seconds, and are remembered. Only another number of threads restarts the PNode.
      </p>
    <//>`;
}

function stateWord(state, broken, restarting) {
  if (restarting) return "Starting again";
  if (broken) return "Unknown";
  if (state.paused) return "Paused";
  if (state.resting) return "Resting";
  return state.working ? "Working" : "Waiting";
}

const Contribution = ({ state, totals }) => html`
  <${Facts} large rows=${[
    ["Taking part for", duration(totals.running_s)],
    ["Processor time given", duration(state.processor_s)],
    ["Memory in use", bytes(state.resident_bytes)],
    ["Validated work", state.credit_known ? flop(state.validated_flops) : "…"],
  ]} />
  <${Facts} rows=${[
    ["For", `The community ${state.community.replace(/^community /, "")}`],
    ["Its share", state.rank && `Number ${state.rank} of ${count(state.credited, "machine")} with validated work`],
    [
      "Traffic",
      `${bytes(totals.sent_bytes)} sent, ${bytes(totals.received_bytes)} received; ` +
        `${bytes(totals.month_bytes)} this month`,
    ],
    ["Disk in use", bytes(totals.disk_bytes)],
    ["Trust", sentence(state.trust)],
  ]} />`;

function Machine({ state, broken, restarting, onOffered }) {
  const [pause, { error }] = useWrite((write) => saveSettings(write, { paused: !state.paused }));
  const word = stateWord(state, broken, restarting);
  const { totals } = state;
  const fixed = restarting || Boolean(broken);
  const paused = state.working
    ? "It hands over its work, and then stops computing."
    : "It computes nothing until you resume it.";
  return html`
    ${totals.warning && html`<${Banner} tone="warning" title="A limit is not applied.">${sentence(totals.warning)}<//>`}
    <${Card} name="training">
      <p class="state ${word === "Working" ? "running" : "stopped"}">${word}</p>
      <div class="row spread">
        <h1>${state.name}</h1>
        <button disabled=${fixed} onClick=${() => pause()}>
          ${state.paused ? "Resume" : "Pause"}
        </button>
      </div>
      <${Refusal} error=${error} />
      <p role="status">
        ${
          !fixed &&
          (state.paused
            ? paused
            : html`${sentence(state.doing)} <span class="muted">Since ${moment(state.doing_unix_s)}.</span>`)
        }
      </p>
      ${
        !fixed &&
        !state.paused &&
        state.doing.includes("VNode") &&
        html`<p class="muted">A VNode is one node of the model's graph, such as a linear layer.</p>`
      }
      <${Contribution} state=${state} totals=${totals} />
    <//>
    <${Limits} key=${state.started_unix_s} state=${state} fixed=${fixed} onRestart=${onOffered} />`;
}

function Page() {
  const { state, broken } = useLive(0);
  // The PNode may end before it has said that it starts again, so the dashboard remembers which start it has asked to
  // end.
  const [ending, setEnding] = useState(null);
  const restarting = Boolean(state) && (state.restarting || state.started_unix_s === ending);
  const banner = restarting
    ? html`
      <${Banner} tone="warning" title="The PNode is starting again.">
        It measures its speed first, which takes up to a minute.
      <//>`
    : broken &&
      html`
        <${Banner} tone="warning" title="The PNode does not answer.">
          This dashboard reconnects when <code>dcnr join</code> runs.
        <//>`;
  return html`
    <${Header} live=${state && !broken}><span class="muted">This machine</span><//>
    <main class="narrow">
      <div class="banners" role="status">${banner}</div>
      ${
        state
          ? html`
            <${Machine}
              state=${state}
              broken=${broken}
              restarting=${restarting}
              onOffered=${() => setEnding(state.started_unix_s)}
            />`
          : html`<${Empty}>Connecting…<//>`
      }
    </main>`;
}

render(html`<${Page} />`, document.getElementById("page"));
