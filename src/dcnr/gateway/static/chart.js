// The curves of sessions, drawn by uPlot: loss with validation, learning rate and speed, and a line wherever a machine
// was lost.

import { colour, Dot, Empty } from "./parts.js";
import { html, useEffect, useRef, useState } from "./vendor/htm-preact.js";
import { number, unit } from "./words.js";

const NAMED_LOSSES = 3; // The legend names this many lost machines, the newest; the lines name the others.
const scheme = matchMedia("(prefers-color-scheme: dark)");
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const tick = (value) =>
  value && Math.abs(value) < 0.01 ? Number(value.toPrecision(3)).toExponential() : short.format(value);
let chosen = { smoothing: 0.5, log: false }; // The controls keep their values from view to view.

// An exponential moving average without bias toward zero, as in TensorBoard.
function smoothed(values, weight) {
  let [sum, total] = [0, 0];
  return values.map((value) => {
    sum = weight * sum + value;
    total = weight * total + 1;
    return sum / total;
  });
}

// The steps and values of a curve. Integer keys of an object are in ascending order.
function table({ points, smoothing = 0 }, log) {
  const values = smoothed(Object.values(points), smoothing);
  return [Object.keys(points).map(Number), values.map((value) => (log && value <= 0 ? null : value))];
}

// uPlot's own logarithmic axis has ticks only at whole digits, between which most of a loss curve lies.
const LOG_SCALE = { distr: 3, range: (_, min, max) => (min > 0 ? [min / 1.03, max * 1.03] : [1, 10]) };

// The significant digits that tell ticks apart on an axis whose ends have this `ratio`.
function tickDigits(ratio) {
  if (ratio > 50) return 1;
  return ratio > 1.5 ? 2 : 3;
}

function logTicks(plot, _, min, max) {
  const count = plot.height > 200 ? 5 : 3;
  const digits = tickDigits(max / min);
  const ticks = Array.from({ length: count }, (_, at) =>
    Number((min * (max / min) ** ((at + 0.5) / count)).toPrecision(digits)),
  );
  return [...new Set(ticks)];
}

// `now.current` has the chart's newest properties, which change without a new plot.
function options(element, now, onCursor) {
  const { curves, log } = now.current;
  const style = (name) => () => getComputedStyle(element).getPropertyValue(name);
  const axis = {
    stroke: style("--muted"),
    grid: { stroke: style("--line"), width: 1 },
    ticks: { show: false },
    font: "12px system-ui, sans-serif",
  };
  const steps = [0, 1, 2, 3, 4, 5, 6, 7, 8].flatMap((power) => [1, 2, 5].map((digit) => digit * 10 ** power));
  const linearScale = now.current.fromZero ? { range: (_plot, _min, max) => [0, 1.1 * max || 1] } : {};
  function markLost(plot) {
    for (const old of plot.over.querySelectorAll(".lost")) old.remove();
    for (const { step, text } of now.current.lost) {
      const line = plot.over.appendChild(
        Object.assign(document.createElement("span"), { className: "lost", title: text }),
      );
      line.style.left = `${plot.valToPos(step, "x")}px`;
    }
  }
  return {
    width: element.clientWidth,
    height: element.clientHeight,
    padding: [10, 16, 0, 0],
    scales: { x: { time: false, range: () => [0, now.current.last] }, y: log ? LOG_SCALE : linearScale },
    axes: [
      { ...axis, incrs: steps, size: 28, space: 60 },
      {
        ...axis,
        size: 54,
        space: 26,
        values: (_, ticks) => ticks.map(tick),
        ...(log && { splits: logTicks, filter: (_, ticks) => ticks }),
      },
    ],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    series: [
      {},
      ...curves.map((curve) => ({
        stroke: colour(curve.colour) + (curve.faint ? "40" : ""),
        width: curve.sparse || curve.faint ? 1.25 : 2,
        dash: curve.sparse ? [4, 4] : undefined,
        spanGaps: true,
        points: { show: Boolean(curve.sparse), size: 6, fill: colour(curve.colour) },
      })),
    ],
    hooks: {
      draw: [markLost],
      setCursor: [({ cursor: { idx }, data }) => onCursor(idx == null ? null : data[0][idx])],
    },
  };
}

// A line chart from step 0 to `last`. `curves`: each with a label, the number of its colour, its points by step,
// `sparse` if there are few, and its `smoothing`. The measured values stay visible behind a smoothed curve.
function Chart({ title, note, curves: given, empty, ...rest }) {
  const [element, plot, now] = [useRef(), useRef(), useRef()];
  const [step, setStep] = useState(null);
  const known = given.filter((curve) => Object.keys(curve.points).length);
  const curves = [
    ...known.filter((curve) => curve.smoothing).map((curve) => ({ ...curve, smoothing: 0, faint: true })),
    ...known,
  ];
  const columns = () => uPlot.join(curves.map((curve) => table(curve, rest.log)));
  const form = JSON.stringify([rest.log, curves.map((curve) => [curve.label, curve.colour])]);
  now.current = { curves, ...rest };
  useEffect(() => {
    if (!curves.length) return;
    const made = new uPlot(options(element.current, now, setStep), columns(), element.current);
    plot.current = made;
    const sizes = new ResizeObserver(([{ contentRect }]) =>
      made.setSize({ width: contentRect.width, height: contentRect.height }),
    );
    const redraw = () => made.redraw();
    sizes.observe(element.current);
    scheme.addEventListener("change", redraw);
    return () => {
      scheme.removeEventListener("change", redraw);
      sizes.disconnect();
      made.destroy();
      plot.current = null;
    };
  }, [form]);
  useEffect(
    () => void plot.current?.setData(columns()),
    [JSON.stringify(rest), ...curves.flatMap((curve) => [curve.points, curve.smoothing])],
  );
  const told = known.map(
    ({ label, points }) => `${label} from ${Object.values(points)[0]} to ${Object.values(points).at(-1)}`,
  );
  const pointed = known.filter(({ points }) => step in points).map(({ label, points }) => `${label} ${points[step]}`);
  return html`
    <figure>
      <figcaption>
        <b>${title}</b>${" "}
        <span class="muted">${pointed.length ? `step ${number(step)}: ${pointed.join(", ")}` : note}</span>
      </figcaption>
      ${
        known.length
          ? html`<div class="chart" ref=${element} role="img" aria-label="${title} by step: ${told.join("; ")}" />`
          : html`<${Empty}>${empty}<//>`
      }
    </figure>`;
}

const Controls = ({ smoothing, log, choose }) => html`
  <div class="controls">
    <label>
      Smoothing${" "}
      <input
        type="range"
        min="0"
        max="0.95"
        step="0.05"
        value=${smoothing}
        onInput=${(event) => choose({ smoothing: Number(event.target.value) })}
      />
    </label>
    <label><input type="checkbox" checked=${log} onChange=${() => choose({ log: !log })} /> Log scale</label>
  </div>`;

// Names the curves in `losses`, and the machines that were `lost`.
const Legend = ({ losses, lost }) => html`
  <p class="legend">
    ${losses
      .filter((curve) => Object.keys(curve.points).length)
      .map((curve) => html`<span><${Dot} number=${curve.colour} hollow=${curve.sparse} />${curve.label}</span>`)}
    ${lost.slice(-NAMED_LOSSES).map(({ text }) => html`<span><span class="lost" />${text}</span>`)}
    ${lost.length > NAMED_LOSSES && html`<span class="muted">and ${lost.length - NAMED_LOSSES} more</span>`}
  </p>`;

// All curves of some sessions, with their controls. Several sessions have a colour each; for a single one, colours tell
// the curves apart.
export function Curves({ sessions }) {
  const [{ smoothing, log }, setChosen] = useState(chosen);
  function choose(changes) {
    chosen = { ...chosen, ...changes };
    setChosen(chosen);
  }
  const several = sessions.length > 1;
  const of = (field, more) =>
    sessions.map((one) => ({ label: one.title, colour: one.colour, points: one[field], ...more?.(one) }));
  const validation = (one) => ({
    sparse: true,
    ...(several ? { label: `${one.title}, validation` } : { label: "validation", colour: one.colour + 3 }),
  });
  const losses = [
    ...of("losses", () => ({ smoothing, ...(!several && { label: "training" }) })),
    ...of("validations", validation),
  ];
  const lost = sessions.flatMap((one) =>
    one.lost.map(({ step, name }) => ({
      step,
      text: `${name} lost after step ${number(step)}${several ? ` of ${one.title}` : ""}`,
    })),
  );
  const last = Math.max(1, ...sessions.map((one) => one.step), ...lost.map((one) => one.step));
  const units = [...new Set(sessions.map(unit))].join(" or ");
  const common = { log, lost, last, empty: "The curve begins with the first step." };
  return html`
    <div class="curves">
      <${Controls} smoothing=${smoothing} log=${log} choose=${choose} />
      <${Chart} ...${common} title="Loss" note="by step; lower is better" curves=${losses} />
      <${Legend} losses=${losses} lost=${lost} />
      <${Chart} ...${common} title="Learning rate" fromZero curves=${of("learning_rates")} />
      <${Chart}
        ...${common}
        title="Speed"
        note="${units} per second"
        fromZero
        curves=${of("speeds", () => ({ smoothing }))}
        empty="The times of these steps are not known."
      />
    </div>`;
}
