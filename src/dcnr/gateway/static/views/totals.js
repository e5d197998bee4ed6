// The network's totals, which need no key.

import { Card, Facts } from "../parts.js";
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { bytes, flop, number, speed } from "../words.js";

export const Totals = ({ totals }) => html`
  <${Card} name="training">
    <h1>${t("totals.machines", { count: totals.machines })}, ${t("totals.sessions", { count: totals.sessions })}</h1>
    <${Facts} large rows=${[
      [t("totals.speed"), speed(totals.tokens_per_s)],
      [t("totals.threads"), number(totals.threads)],
      [t("totals.memory"), bytes(totals.memory_bytes)],
      [t("totals.computed"), flop(totals.flops)],
    ]} />
  <//>`;
