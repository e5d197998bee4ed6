// The network's totals, which need no key.

import { Card, Facts } from "../parts.js";
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { bytes, flop, number, speed } from "../words.js";

// A session counts either tokens or examples. Its speed is unknown during its first steps, and while it recovers.
function speeds({ sessions, tokens_per_s, examples_per_s }) {
  if (!tokens_per_s && !examples_per_s) return [[t("totals.speed"), sessions > 0 && t("totals.speed_unknown")]];
  return [
    [t("totals.tokens_per_s"), tokens_per_s && speed(tokens_per_s)],
    [t("totals.examples_per_s"), examples_per_s && speed(examples_per_s)],
  ];
}

export const Totals = ({ totals }) => html`
  <${Card} name="training">
    <h1>${t("totals.machines", { count: totals.machines })}, ${t("totals.sessions", { count: totals.sessions })}</h1>
    <${Facts} large rows=${[
      ...speeds(totals),
      [t("totals.threads"), number(totals.threads)],
      [t("totals.memory"), bytes(totals.memory_bytes)],
      [t("totals.computed"), flop(totals.flops)],
    ]} />
  <//>`;
