// A chat with a model through the gateway's API. A model without a chat template continues a text instead.

import { events, streamed } from "../live.js";
import { Card, Empty } from "../parts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";

const TURNS = 20;
const TOKENS = 96;

function request(model, turns, text) {
  const common = { model: model.model, stream: true };
  if (!model.chat) return ["v1/completions", { ...common, prompt: text, temperature: 0.8, max_tokens: TOKENS }];
  const before = turns.filter((turn) => turn.model === model.model && !turn.error);
  const messages = before.flatMap((turn) => [
    { role: "user", content: turn.text },
    { role: "assistant", content: turn.answer },
  ]);
  return [
    "v1/chat/completions",
    {
      ...common,
      chat_template_kwargs: { enable_thinking: false },
      messages: [...messages, { role: "user", content: text }],
    },
  ];
}

// Returns the newest `turns`, and functions that `add` one, `stop` its answer while `asking`, and `clear` them.
function useTurns() {
  const [turns, setTurns] = useState([]);
  const [asking, setAsking] = useState(null);
  useEffect(() => () => asking?.abort(), [asking]);

  async function add(model, text) {
    const before = turns.slice(1 - TURNS);
    const stop = new AbortController();
    const [path, body] = request(model, before, text);
    let turn = { model: model.model, chat: model.chat, text, answer: "", reasoning: "" };
    function show(changes) {
      turn = { ...turn, ...changes };
      setTurns([...before, turn]);
    }
    setAsking(stop);
    show({});
    try {
      await streamed(path, { body, signal: stop.signal }, async (reply) => {
        show({ answer: "", reasoning: "" }); // An earlier attempt may have broken off.
        for await (const { choices, error } of events(reply)) {
          if (error) throw error;
          const { content = choices[0]?.text ?? "", reasoning = "" } = choices[0]?.delta ?? {};
          show({ answer: turn.answer + content, reasoning: turn.reasoning + reasoning });
        }
      });
    } catch (error) {
      if (stop.signal.aborted) return;
      show({ error: error.message });
    }
    setAsking(null);
  }

  return { turns, asking, add, stop: () => setAsking(null), clear: () => setTurns([]) };
}

const Turn = ({ turn }) => html`
  <div class=${turn.chat ? "turn chat" : "turn"}>
    <b>${turn.text}</b>
    ${turn.reasoning && html`<p class="muted note">${turn.reasoning}</p>`}
    <span class="answer">${turn.answer}</span>
    ${turn.error && html`<p class="error">${turn.error}</p>`}
  </div>`;

function Turns({ turns, busy }) {
  const log = useRef();
  useEffect(() => void log.current?.scrollTo(0, log.current.scrollHeight), [turns]);
  return html`
    <div class="turns" ref=${log} role="log" aria-label="Conversation" aria-busy=${busy} tabindex="0">
      ${turns.map((turn) => html`<${Turn} turn=${turn} />`)}
    </div>`;
}

export function Talk({ models }) {
  const [chosen, choose] = useState("");
  const { turns, asking, add, stop, clear } = useTurns();
  const model = models.find((one) => one.model === chosen) ?? models[0];

  function submit(event) {
    event.preventDefault();
    if (asking) return stop();
    const field = event.target.elements.text;
    if (!field.value) return;
    choose(model.model);
    add(model, field.value);
    field.value = "";
  }

  if (!model)
    return html`
      <${Card} title="Talk to the model">
        <${Empty}>A model that reads text answers here from its first checkpoint on.<//>
      <//>`;
  const select = html`
    <select aria-label="Model" value=${model.model} onChange=${(event) => choose(event.target.value)}>
      ${models.map((one) => html`<option key=${one.model} value=${one.model}>${one.title}</option>`)}
    </select>`;
  const hint = model.chat ? "Your message" : "Begin a text";
  return html`
    <${Card} title="Talk to the model" aside=${select}>
      ${turns.length > 0 && html`<${Turns} turns=${turns} busy=${Boolean(asking)} />`}
      <form class="row" onSubmit=${submit}>
        <input name="text" aria-label=${hint} placeholder=${hint} autocomplete="off" />
        <button>${asking ? "Stop" : "Send"}</button>
        ${
          model.chat &&
          turns.length > 0 &&
          !asking &&
          html`<button type="button" class="quiet" onClick=${clear}>New</button>`
        }
      </form>
    <//>`;
}
