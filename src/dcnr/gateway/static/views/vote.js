// A blind vote: two answers without names, the tally, and the check that a person's ballots are in it.

import { useDraft } from "../drafts.js";
import { Failure } from "../failures.js";
import { ask, events, send, useAction, usePolling } from "../live.js";
import { Markdown } from "../markdown.js";
import { Banner, Card, Empty, Facts, Table, useSome } from "../parts.js";
import { Example } from "../sharing.js";
import { Sources } from "../sources.js";
import { Waits } from "../standbys.js";
import { html, useEffect, useRef, useState } from "../vendor/htm-preact.js";
import { count, number, sentence } from "../words.js";

const PICKS = { a: "A is better", tie: "Tie", b: "B is better" };
const OUTCOMES = {
  open: ["starting", "Open"],
  won: ["finished", "The candidate has won"],
  lost: ["failed", "The candidate has not won"],
  closed: ["stopped", "Closed without a winner"],
};
const percent = (share) => `${Math.round(1000 * share) / 10}\u00a0%`;

// The picks that this browser has cast in a vote, by receipt. They are compared with what the orchestrators publish.
const picksItem = (me, tally) => `dcnr-ballots/${me.person}/${tally.vote}/${tally.opened_unix_s}`;
const picksOf = (me, tally) => JSON.parse(localStorage.getItem(picksItem(me, tally)) ?? "{}");

// The form for the question that both models answer.
function Asking({ question, setQuestion, busy, error, onDraw }) {
  function submit(event) {
    event.preventDefault();
    onDraw({ question });
  }
  return html`
    <form class="column" onSubmit=${submit}>
      <label class="field">
        Your question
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
        <button disabled=${busy}>Ask both</button>
        <button type="button" class="quiet" disabled=${busy} onClick=${() => onDraw({ held_out: true })}>
          Take a test question
        </button>
      </div>
    </form>
    <p role="status">${busy && "Both models are answering. The first pair takes longer, while they load."}</p>
    <${Failure} error=${error} />`;
}

// The two answers, and the buttons that pick one.
const Pair = ({ pair, busy, error, onPick, onDiscard }) => html`
  <${Example} example=${{ prompt: pair.prompt }} /><${Sources} sources=${pair.sources} />
  <div class="pair">
    ${["a", "b"].map(
      (side) => html`
        <section class="said" aria-label="Answer ${side.toUpperCase()}">
          <b>Answer ${side.toUpperCase()}</b><${Markdown} text=${pair[side].text} sources=${pair.sources} />
          ${pair[side].cut && html`<p class="muted note">It has reached the length limit.</p>`}
        </section>`,
    )}
  </div>
  <div class="row verdicts">
    ${Object.entries(PICKS).map(
      ([pick, text]) => html`
        <button class=${pick === "tie" ? "quiet" : ""} disabled=${busy} onClick=${() => onPick(pick)}>${text}</button>`,
    )}
  </div>
  <${Failure} error=${error} />
  ${error && html`<button class="quiet start" onClick=${onDiscard}>Ask another question</button>`}`;

function Ballot({ me, tally, onTally }) {
  const [pair, setPair] = useState(null);
  const [question, setQuestion] = useDraft(me, "vote");
  const [draw, drawing] = useAction(async (body) => {
    for await (const drawn of events(await ask("api/v1/vote/pair", { body }))) {
      if (drawn.error) throw drawn.error;
      return setPair({ ...drawn, typed: Boolean(body.question) });
    }
    throw new Error("the connection broke: ask again");
  });
  const [cast, casting] = useAction(async (pick) => {
    const counted = await send("api/v1/vote/ballot", { receipt: pair.receipt, pick });
    localStorage.setItem(picksItem(me, tally), JSON.stringify({ ...picksOf(me, tally), [pair.receipt]: pick }));
    if (pair.typed) setQuestion();
    setPair(null);
    onTally(counted);
  });
  return html`
    <${Card}
      title="Which answer is better?"
      aside=${html`<span class="muted">${tally.own.left} of ${tally.quota} ballots left</span>`}
    >
      ${
        pair
          ? html`<${Pair} pair=${pair} ...${casting} onPick=${cast} onDiscard=${() => setPair(null)} />`
          : html`<${Asking} question=${question} setQuestion=${setQuestion} ...${drawing} onDraw=${draw} />`
      }
      <p class="muted note">
        One answer is the current model's and one the candidate's, in random order. You may still recognize the current
        model by its style: judge only the answers. Volunteers' machines can read your question.
      </p>
    <//>`;
}

function Tally({ tally }) {
  const [low, high] = tally.interval;
  const open = tally.outcome === "open";
  const lacking = tally.quorum - tally.voters;
  const quorum = lacking > 0 ? `, and ballots from ${count(lacking, "more voter")}` : "";
  return html`
    <${Card}
      title="Vote ${tally.vote}: ${tally.candidate || "a candidate"} against ${tally.current}"
      aside=${html`<span class="state ${OUTCOMES[tally.outcome][0]}">${OUTCOMES[tally.outcome][1]}</span>`}
    >
      ${
        tally.outdated &&
        html`
          <${Banner} tone="warning" title="${tally.current} is not the current release any more.">
            A win only counts against that one.
          <//>`
      }
      <${Facts} large rows=${[
        ["Prefer the candidate", tally.share === null ? "–" : percent(tally.share)],
        [`Likely range (${100 - 100 * tally.alpha}\u00a0% sure)`, `${percent(low).slice(0, -2)}–${percent(high)}`],
        ["People have voted", `${tally.voters} of ${tally.electorate}`],
        ["More ballots needed, at least", open && number(tally.needed)],
      ]} />
      <div class="interval" aria-hidden="true">
        <span style=${{ left: `${100 * low}%`, right: `${100 - 100 * high}%` }} />
        ${tally.share !== null && html`<i style=${{ left: `${100 * tally.share}%` }} />`}
      </div>
      <p class="row spread muted note" aria-hidden="true">
        <span>current is better</span><span>50 %</span><span>candidate is better</span>
      </p>
      <p class="muted">
        ${count(tally.for_candidate, "ballot")} for the candidate, ${tally.for_current} against, ${tally.ties} tied.
        ${open && ` To win, it needs the whole range above 50 %${quorum}.`}
        ${tally.outcome === "won" && !tally.promoted && " It becomes the current model when it is promoted."}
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
    <${Card} title="Published ballots">
      ${
        found < own.size
          ? html`
            <${Banner}
              tone="bad"
              title="${own.size - found} of your ${count(own.size, "ballot")} are missing or changed."
            >
              Tell the community's governors.
            <//>`
          : found > 0 &&
            html`
              <${Banner}
                tone="good"
                title=${found === 1 ? "Your ballot is in the tally." : `All ${found} of your ballots are in the tally.`}
              />`
      }
      <details onToggle=${({ target }) => (target.open ? load() : setAll(null))}>
        <summary>List ${count(counted, "ballot")}</summary>
        <${Table} label="Ballots" head=${["Receipt", "Voter", "Pick", "Candidate"]}>
          ${shown.map(
            (one) => html`
              <tr>
                <td><code>${one.receipt.slice(0, 8)}</code></td>
                <td>${one.voter}${own.has(one.receipt) && " (you)"}</td>
                <td>${one.pick}</td>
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
      <${Card} title="Vote">
        <${Empty}>${tally ? "There has been no vote yet." : "Loading…"}<//><${Failure} error=${error} />
      <//>`;
  const obstacle = me.nobody ?? tally.own.obstacle;
  return html`
    ${tally.outcome === "open" && html`<${Waits} me=${me} what="Voting" />`}
    ${
      tally.outcome === "open" &&
      !me.waits_for &&
      (obstacle
        ? html`<${Banner} tone="warning" title=${sentence(obstacle)} />`
        : html`<${Ballot} key=${tally.vote} me=${me} tally=${tally} onTally=${keep} />`)
    }
    <${Failure} error=${error} />
    <${Tally} tally=${tally} />
    <${Ballots} key=${`ballots ${tally.vote}`} me=${me} tally=${tally} />`;
}
