// A vote's tally, its result, and what has become of its candidate.

import { Banner, Card, Facts } from "../parts.js";
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";
import { number } from "../words.js";

export const OUTCOMES = {
  open: ["starting", t("tally.open")],
  won: ["finished", t("tally.won")],
  lost: ["failed", t("tally.lost")],
  closed: ["stopped", t("tally.closed")],
};
const FATES = {
  waiting: t("tally.not_promoted"),
  current: t("tally.promoted"),
  rolled_back: t("tally.rolled_back_help"),
  replaced: t("tally.replaced"),
};
export const percent = (share) => `${number(Math.round(1000 * share) / 10)}\u00a0%`;

export function Result({ tally }) {
  const isUndone = tally.fate === "rolled_back";
  const [tone, text] = isUndone ? ["stopped", t("tally.rolled_back")] : OUTCOMES[tally.outcome];
  return html`<span class="state ${tone}">${text}</span>`;
}

export function Fate({ tally }) {
  if (tally.fate === "outdated")
    return html`<${Banner} tone="warning" title=${t("tally.outdated", tally)}>${t("tally.outdated_effect")}<//>`;
  return FATES[tally.fate] ? html`<p>${FATES[tally.fate]}</p>` : null;
}

export function Tally({ tally }) {
  const [low, high] = tally.interval;
  const open = tally.outcome === "open";
  const lacking = tally.quorum - tally.voters;
  const toWin = lacking > 0 ? t("tally.to_win_with_quorum", { count: lacking }) : t("tally.to_win");
  return html`
    <${Card}
      title=${t("tally.title", { ...tally, candidate: tally.candidate || t("tally.candidate") })}
      aside=${html`<${Result} tally=${tally} />`}
    >
      <${Fate} tally=${tally} />
      <${Facts} large rows=${[
        [t("tally.share"), tally.share === null ? "–" : percent(tally.share)],
        [t("tally.range", { percent: percent(1 - tally.alpha) }), `${percent(low).slice(0, -2)}–${percent(high)}`],
        [t("tally.voters"), t("tally.turnout", tally)],
        [t("tally.needed"), open && number(tally.needed)],
      ]} />
      <div class="interval" aria-hidden="true">
        <span style=${{ left: `${100 * low}%`, right: `${100 - 100 * high}%` }} />
        ${tally.share !== null && html`<i style=${{ left: `${100 * tally.share}%` }} />`}
      </div>
      <p class="row spread muted note" aria-hidden="true">
        <span>${t("tally.current_better")}</span><span>50 %</span><span>${t("tally.candidate_better")}</span>
      </p>
      <p class="muted">
        ${t("tally.counts", { ...tally, count: tally.for_candidate })}
        ${open && ` ${toWin}`}
        ${tally.closed_by_organizer && ` ${t("tally.closed_by_organizer")}`}
      </p>
    <//>`;
}
