// A blind vote: two answers without names, and the check that a person's ballots are in the tally.

import { useWrite } from "../actions.js";
import { storage, useDraft } from "../drafts.js";
import { Failure, failure } from "../failures.js";
import { events, send, streamed, useAction, usePolling } from "../live.js";
import { Markdown } from "../markdown.js";
import { Banner, Card, Empty, Table, useSome } from "../parts.js";
import { Example } from "../sharing.js";
import { Sources } from "../sources.js";
import { Waits } from "../standbys.js";
import { t } from "../texts.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";
import { QueuePlace } from "./serving.js";
import { Tally } from "./tally.js";

const PICKS = { a: t("vote.a"), tie: t("vote.tie"), b: t("vote.b") };
const COLUMNS = [t("ballots.receipt"), t("ballots.voter"), t("ballots.pick"), t("ballots.candidate")];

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

const Picks = ({ busy, onPick }) => html`
  <div class="row verdicts picks">
    ${Object.entries(PICKS).map(
      ([pick, text]) => html`
        <button class=${pick === "tie" ? "quiet" : ""} disabled=${busy} onClick=${() => onPick(pick)}>${text}</button>`,
    )}
  </div>`;

// The two answers, and the buttons that pick one. An `obstacle` takes their place.
const Pair = ({ pair, obstacle, busy, error, onPick, onDiscard }) => html`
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
  ${
    obstacle
      ? html`
        <div role="status"><${Failure} tone="warning" error=${obstacle} /></div>
        <button class="quiet start" onClick=${onDiscard}>${t("common.close")}</button>`
      : html`
        <${Picks} busy=${busy} onPick=${onPick} />
        <${Failure} error=${error} />
        ${error && html`<button class="quiet start" onClick=${onDiscard}>${t("vote.another")}</button>`}`
  }`;

// Why the person cannot vote in the open vote, if that is so.
function obstacleOf(me, { own }) {
  if (me.nobody) return failure("not_a_person", me.nobody);
  return own.obstacle ? failure(own.obstacle_reason || "refused", own.obstacle) : null;
}

// The question and its pair of answers. These stay when their vote ends, until the person has read that.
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
  const [cast, casting] = useWrite(async (write, pick) => {
    // Only the gateway that has drawn the pair knows which answer is the candidate's.
    const options = { gateway: pair.gateway };
    const reply = await write("api/v1/vote/ballot", { receipt: pair.receipt, pick }, options).catch((error) => {
      if (error.reply) onTally(error.reply.tally);
      throw error.lost ? failure("pair_lost") : error;
    });
    storage.set(picksItem(me, reply.tally), { ...picksOf(me, reply.tally), [pair.receipt]: pick });
    if (pair.typed) setQuestion();
    setPair(null);
    onTally(reply.tally);
  });
  function discard() {
    casting.cancel();
    setPair(null);
  }
  const isOpen = tally.outcome === "open";
  const obstacle = isOpen ? obstacleOf(me, tally) : failure("vote_closed");
  if (!pair && !drawing.busy) {
    if (!isOpen) return html`<${Failure} tone="warning" error=${drawing.error && obstacle} />`;
    if (me.waits_for) return null;
    if (obstacle) return html`<${Failure} tone="warning" error=${obstacle} />`;
  }
  const ofPair = pair?.vote < tally.vote ? failure("vote_closed") : obstacle;
  const shown = casting.error?.reply ? casting.error : !casting.busy && ofPair;
  const left = isOpen && t("vote.left", { left: tally.own.left, count: tally.quota });
  return html`
    <${Card} title=${t("vote.title")} aside=${html`<span class="muted">${left}</span>`}>
      ${
        pair
          ? html`<${Pair} pair=${pair} obstacle=${shown} ...${casting} onPick=${cast} onDiscard=${discard} />`
          : html`<${Asking} question=${question} setQuestion=${setQuestion} ...${drawing} onDraw=${draw} />`
      }
      <p class="muted note">
        ${t("vote.help")}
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
    setTally((shown) => (next.vote < shown.vote ? shown : next));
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
  return html`
    ${tally.outcome === "open" && html`<${Waits} me=${me} what=${t("waits.vote")} />`}
    <${Ballot} me=${me} tally=${tally} onTally=${keep} />
    <${Failure} error=${error} />
    <${Tally} tally=${tally} />
    <${Ballots} key=${`ballots ${tally.vote}`} me=${me} tally=${tally} />`;
}
