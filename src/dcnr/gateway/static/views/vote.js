// A blind vote: two answers without names, the tally, and the check that a person's ballots are in it.

import { storage, useDraft } from "../drafts.js";
import { Failure, failure } from "../failures.js";
import { events, send, streamed, useAction, usePolling } from "../live.js";
import { Markdown } from "../markdown.js";
import { Banner, Card, Empty, Facts, Table, useSome } from "../parts.js";
import { Example } from "../sharing.js";
import { Sources } from "../sources.js";
import { Waits } from "../standbys.js";
import { t } from "../texts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";
import { number } from "../words.js";
import { QueuePlace } from "./serving.js";

const PICKS = { a: t("vote.a"), tie: t("vote.tie"), b: t("vote.b") };
export const OUTCOMES = {
  open: ["starting", t("tally.open")],
  won: ["finished", t("tally.won")],
  lost: ["failed", t("tally.lost")],
  closed: ["stopped", t("tally.closed")],
};
const COLUMNS = [t("ballots.receipt"), t("ballots.voter"), t("ballots.pick"), t("ballots.candidate")];
export const percent = (share) => `${number(Math.round(1000 * share) / 10)}\u00a0%`;

// The picks that this browser has cast in a vote, by receipt. They are compared with what the orchestrators publish.
const picksItem = (me, tally) => `dcnr-ballots/${me.person}/${tally.vote}/${tally.opened_unix_s}`;
const picksOf = (me, tally) => storage.get(picksItem(me, tally)) ?? {};

// The form for the question that both models answer.
function Asking({ question, setQuestion, busy, error, onDraw }) {
  function submit(event) {
    event.preventDefault();
    onDraw({ question });
  }
  return html`
    <form class="column" onSubmit=${submit}>
      <label class="field">
        ${t("vote.question")}
        <textarea
          name="question"
          rows="2"
          required
          disabled=${busy}
          value=${question}
          onInput=${(event) => setQuestion(event.target.value)}
        />
      </label>
      <div class="row verdicts">
        <button disabled=${busy}>${t("vote.ask")}</button>
        <button type="button" class="quiet" disabled=${busy} onClick=${() => onDraw({ held_out: true })}>
          ${t("vote.test_question")}
        </button>
      </div>
    </form>
    <p role="status">${busy && t("vote.answering")}${busy && html`<${QueuePlace} />`}</p>
    <${Failure} error=${error} />`;
}

// The two answers, and the buttons that pick one.
const Pair = ({ pair, busy, error, onPick, onDiscard }) => html`
  <${Example} example=${{ prompt: pair.prompt }} /><${Sources} sources=${pair.sources} />
  <div class="pair">
    ${["a", "b"].map(
      (side) => html`
        <section class="said" aria-label=${t("vote.answer", { side: side.toUpperCase() })}>
          <b>${t("vote.answer", { side: side.toUpperCase() })}</b>
          <${Markdown} text=${pair[side].text} sources=${pair.sources} />
          ${pair[side].cut && html`<p class="muted note">${t("vote.cut")}</p>`}
        </section>`,
    )}
  </div>
  ${
    pair.quoted &&
    html`
      <section class="said">
        <b>${t("vote.list")}</b><${Markdown} text=${pair.quoted} sources=${pair.sources} />
      </section>`
  }
  <div class="row verdicts picks">
    ${Object.entries(PICKS).map(
      ([pick, text]) => html`
        <button class=${pick === "tie" ? "quiet" : ""} disabled=${busy} onClick=${() => onPick(pick)}>${text}</button>`,
    )}
  </div>
  <${Failure} error=${error} />
  ${error && html`<button class="quiet start" onClick=${onDiscard}>${t("vote.another")}</button>`}`;

function Ballot({ me, tally, onTally }) {
  const [pair, setPair] = useState(null);
  const [question, setQuestion] = useDraft(me, "vote");
  const [draw, drawing] = useAction((body) =>
    streamed("api/v1/vote/pair", { body }, async (response) => {
      for await (const drawn of events(response)) {
        if (drawn.error) throw drawn.error;
        return setPair({ ...drawn, typed: Boolean(body.question), gateway: response.gateway });
      }
      throw failure("broken_stream");
    }),
  );
  const [cast, casting] = useAction(async (pick) => {
    // Only the gateway that has drawn the pair knows which answer is the candidate's.
    const counted = await send("api/v1/vote/ballot", { receipt: pair.receipt, pick }, { gateway: pair.gateway }).catch(
      (error) => {
        throw error.lost ? failure("pair_lost") : error;
      },
    );
    storage.set(picksItem(me, tally), { ...picksOf(me, tally), [pair.receipt]: pick });
    if (pair.typed) setQuestion();
    setPair(null);
    onTally(counted);
  });
  return html`
    <${Card}
      title=${t("vote.title")}
      aside=${html`<span class="muted">${t("vote.left", { left: tally.own.left, count: tally.quota })}</span>`}
    >
      ${
        pair
          ? html`<${Pair} pair=${pair} ...${casting} onPick=${cast} onDiscard=${() => setPair(null)} />`
          : html`<${Asking} question=${question} setQuestion=${setQuestion} ...${drawing} onDraw=${draw} />`
      }
      <p class="muted note">
        ${t("vote.help")}
      </p>
    <//>`;
}

function Tally({ tally }) {
  const [low, high] = tally.interval;
  const open = tally.outcome === "open";
  const lacking = tally.quorum - tally.voters;
  const toWin = lacking > 0 ? t("tally.to_win_with_quorum", { count: lacking }) : t("tally.to_win");
  return html`
    <${Card}
      title=${t("tally.title", { ...tally, candidate: tally.candidate || t("tally.candidate") })}
      aside=${html`<span class="state ${OUTCOMES[tally.outcome][0]}">${OUTCOMES[tally.outcome][1]}</span>`}
    >
      ${
        tally.outdated &&
        html`
          <${Banner} tone="warning" title=${t("tally.outdated", tally)}>
            ${t("tally.outdated_effect")}
          <//>`
      }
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
        ${tally.outcome === "won" && !tally.promoted && ` ${t("tally.not_promoted")}`}
      </p>
    <//>`;
}

// The check of a person's ballots: against those that the tally lists as theirs, or against the whole list while that
// is open.
function Ballots({ me, tally }) {
  const [all, setAll] = useState(null);
  const [load, { error }] = useAction(async () =>
    setAll((await send(`api/v1/vote?vote=${tally.vote}&ballots=1`)).ballots),
  );
  const [picks, counted] = [picksOf(me, tally), tally.for_candidate + tally.for_current + tally.ties];
  const own = new Set([...Object.keys(picks), ...(tally.own?.ballots ?? []).map((one) => one.receipt)]);
  const listed = all?.length >= counted ? all : (tally.own?.ballots ?? []);
  const found = listed.filter((one) => own.has(one.receipt) && (picks[one.receipt] ?? one.pick) === one.pick).length;
  const [shown, more] = useSome(all ?? [], 100);
  useEffect(() => void (all && load()), [counted]);
  if (!own.size && !counted) return null;
  return html`
    <${Card} title=${t("ballots.title")}>
      ${
        found < own.size
          ? html`
            <${Banner}
              tone="bad"
              title=${t("ballots.missing", { missing: own.size - found, count: own.size })}
            >
              ${t("ballots.report")}
            <//>`
          : found > 0 &&
            html`
              <${Banner}
                tone="good"
                title=${t("ballots.counted", { count: found })}
              />`
      }
      <details onToggle=${({ target }) => (target.open ? load() : setAll(null))}>
        <summary>${t("ballots.list", { count: counted })}</summary>
        <${Table} label=${t("ballots.table")} head=${COLUMNS}>
          ${shown.map(
            (one) => html`
              <tr>
                <td><code>${one.receipt.slice(0, 8)}</code></td>
                <td>${one.voter}${own.has(one.receipt) && ` ${t("ballots.you")}`}</td>
                <td>${one.pick === "tie" ? PICKS.tie : one.pick}</td>
                <td>${one.candidate}</td>
              </tr>`,
          )}
        <//>
        ${more}
        <${Failure} error=${error} />
      </details>
    <//>`;
}

export function Vote({ me }) {
  const [tally, setTally] = useState(null);
  const cast = useRef(0);
  const keep = (next) => {
    cast.current++;
    setTally(next);
  };
  const [load, { error }] = useAction(async () => {
    const [before, next] = [cast.current, await send("api/v1/vote")];
    if (cast.current === before) setTally(next); // Otherwise the reply to a ballot has overtaken this one.
  });
  usePolling(load, []);
  if (!tally?.vote)
    return html`
      <${Card} title=${t("view.vote")}>
        ${!error && html`<${Empty}>${tally ? t("vote.none") : t("common.loading")}<//>`}<${Failure} error=${error} />
      <//>`;
  const obstacle = me.nobody
    ? failure("not_a_person", me.nobody)
    : tally.own.obstacle && failure(tally.own.obstacle_reason || "refused", tally.own.obstacle);
  return html`
    ${tally.outcome === "open" && html`<${Waits} me=${me} what=${t("waits.vote")} />`}
    ${
      tally.outcome === "open" &&
      !me.waits_for &&
      (obstacle
        ? html`<${Failure} tone="warning" error=${obstacle} />`
        : html`<${Ballot} key=${tally.vote} me=${me} tally=${tally} onTally=${keep} />`)
    }
    <${Failure} error=${error} />
    <${Tally} tally=${tally} />
    <${Ballots} key=${`ballots ${tally.vote}`} me=${me} tally=${tally} />`;
}
