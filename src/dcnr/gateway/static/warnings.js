// Sketches of the browsers' warnings about an unknown certificate, with the places to tap.

import { t } from "./texts.js";
import { html } from "./vendor/htm-preact.js";

const TRIANGLE = "M75 17 87 38H63zM75 25v6m0 3.5v.1";
const LOCK = "M66 26h18v13H66zM70 26v-4a5 5 0 0 1 10 0v4M63 41l24-25";
const SCREEN_STEP = 160;
const LINE_HEIGHT = 12;

// Each browser's sign and heading, and the label and height of what is tapped on its two screens. `otherY` is the
// height of the button that leads back, which is the more prominent one.
const BROWSERS = [
  {
    name: t("warning.safari"),
    pattern: /iPhone|iPad|Version\/[\d.]+ Safari/,
    sign: LOCK,
    heading: t("warning.safari_heading"),
    steps: t("warning.safari_steps"),
    screens: [
      { label: t("warning.safari_first"), y: 112, otherY: 148 },
      { label: t("warning.safari_second"), y: 142 },
    ],
  },
  {
    name: t("warning.chrome"),
    pattern: /Chrome|CriOS/,
    sign: TRIANGLE,
    heading: t("warning.chrome_heading"),
    steps: t("warning.chrome_steps"),
    screens: [
      { label: t("warning.chrome_first"), y: 142, otherY: 114 },
      { label: t("warning.chrome_second"), y: 142 },
    ],
  },
  {
    name: t("warning.firefox"),
    pattern: /Firefox|FxiOS/,
    sign: LOCK,
    heading: t("warning.firefox_heading"),
    steps: t("warning.firefox_steps"),
    screens: [
      { label: t("warning.firefox_first"), y: 142, otherY: 114 },
      { label: t("warning.firefox_second"), y: 142, otherY: 114 },
    ],
  },
];
// Other browsers also name Safari, or its device.
const own = BROWSERS.findLast(({ pattern }) => pattern.test(navigator.userAgent)) ?? BROWSERS[0];

// A text that is centered at the height `y`. The catalog breaks its lines.
function Lines({ text, y, kind }) {
  const lines = text.split("\n");
  const top = y + 4 - ((lines.length - 1) * LINE_HEIGHT) / 2;
  return lines.map((line, at) => html`<text class=${kind} x="75" y=${top + at * LINE_HEIGHT}>${line}</text>`);
}

const Screen = ({ browser, label, y, otherY, at }) => html`
  <g transform="translate(${at * SCREEN_STEP} 0)">
    <rect class="screen" x="1" y="1" width="148" height="184" rx="14" />
    <path class="sign" d=${browser.sign} />
    <${Lines} kind="heading" text=${browser.heading} y=${57} />
    <path class="lines" d="M20 80h110M20 89h110M20 98h70${at > 0 && !otherY ? "M20 114h110M20 123h90" : ""}" />
    ${otherY && html`<rect class="other" x="22" y=${otherY} width="106" height="18" rx="9" />`}
    <rect class="ring" x="10" y=${y} width="130" height="30" rx="15" />
    <${Lines} text=${label} y=${y + 15} />
    <circle cx="16" cy=${y - 1} r="9" /><text x="16" y=${y + 3}>${at + 1}</text>
  </g>`;

const Warning = ({ browser }) => html`
  <details class="card" open=${browser === own}>
    <summary>${browser.name}</summary>
    <svg class="sketch" viewBox="0 0 310 186" aria-hidden="true">
      ${browser.screens.map((screen, at) => html`<${Screen} browser=${browser} at=${at} ...${screen} />`)}
    </svg>
    <p>${browser.steps}</p>
  </details>`;

// This browser's warning, and below it those of the others.
export const Warnings = () =>
  [...new Set([own, ...BROWSERS])].map((browser) => html`<${Warning} browser=${browser} />`);
