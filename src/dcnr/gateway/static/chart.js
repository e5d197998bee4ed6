// Loss curves, drawn by uPlot.
import { html, useEffect, useRef } from "./vendor/htm-preact.js";
import { Dot, colour } from "./parts.js";
import { number } from "./words.js";

const HEIGHT = 260;
const scheme = matchMedia("(prefers-color-scheme: dark)");

function columns(curves) {
  const tables = curves.map(({ points }) => {
    const steps = Object.keys(points).map(Number).sort((a, b) => a - b);
    return [steps, steps.map((step) => points[step])];
  });
  return uPlot.join(tables);
}

function options(element, curves) {
  const style = (name) => () => getComputedStyle(element).getPropertyValue(name);
  const axis = { stroke: style("--muted"), grid: { stroke: style("--line"), width: 1 }, ticks: { show: false }, font: "12px system-ui, sans-serif" };
  const steps = [0, 1, 2, 3, 4, 5, 6, 7, 8].flatMap((power) => [1, 2, 5].map((digit) => digit * 10 ** power));
  return {
    width: element.clientWidth,
    height: HEIGHT,
    scales: { x: { time: false } },
    axes: [{ ...axis, incrs: steps, size: 28, space: 70 }, { ...axis, size: 46 }],
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    series: [
      {},
      ...curves.map((curve) => ({
        stroke: colour(curve.colour),
        width: curve.marks ? 1 : 2,
        dash: curve.marks ? [4, 4] : undefined,
        spanGaps: true,
        points: { show: Boolean(curve.marks), size: 7, fill: colour(curve.colour) },
      })),
    ],
    hooks: {
      setCursor: [
        ({ cursor: { idx }, data }) => {
          const values = curves.map((curve, at) => data[at + 1][idx] != null && `${curve.label} ${data[at + 1][idx]}`);
          element.nextElementSibling.lastChild.textContent = idx == null ? "" : `step ${number(data[0][idx])}: ${values.filter(Boolean).join(", ")}`;
        },
      ],
    },
  };
}

// A line chart. `curves`: each with a label, the number of its colour, its points by step, and `marks` if there are few.
export function Chart({ curves }) {
  const element = useRef();
  const plot = useRef();
  const form = JSON.stringify(curves.map((curve) => [curve.label, curve.colour]));
  useEffect(() => {
    const made = (plot.current = new uPlot(options(element.current, curves), columns(curves), element.current));
    const sizes = new ResizeObserver(([{ contentRect }]) => made.setSize({ width: contentRect.width, height: HEIGHT }));
    const redraw = () => made.redraw();
    sizes.observe(element.current);
    scheme.addEventListener("change", redraw);
    return () => {
      scheme.removeEventListener("change", redraw);
      sizes.disconnect();
      made.destroy();
    };
  }, [form]);
  useEffect(() => plot.current.setData(columns(curves)), [curves.length, ...curves.map((curve) => curve.points)]);
  const told = curves.map(({ label, points }) => `${label} from ${Object.values(points)[0]} to ${Object.values(points).at(-1)}`);
  return html`
    <div class="chart" ref=${element} role="img" aria-label="Loss by step: ${told.join("; ")}" />
    <p class="legend">${curves.map((curve) => html`<span><${Dot} number=${curve.colour} />${curve.label}</span>`)}<span class="muted" /></p>`;
}
