// The organizers' section for the model: train on the approved examples, end the vote, promote its winner, roll back.

import { Confirm } from "../../dialogs.js";
import { Details, Failure, failure } from "../../failures.js";
import { useAction } from "../../live.js";
import { Asked, Card, Facts } from "../../parts.js";
import { newNonce } from "../../secret-link.js";
import { locale, t } from "../../texts.js";
import { html, useEffect, useRef, useState } from "../../vendor/htm-preact.js";
import { OUTCOMES } from "../vote.js";
import { organize, useLoaded } from "./parts.js";

// From so many examples on, some are held out as test questions for the vote.
const ENOUGH_EXAMPLES = 20;
const MINUTE_S = 60;
const HOUR_S = 3600;
// Freezing the examples takes seconds or minutes.
const STUCK_S = HOUR_S / 2;
const PHASES = {
  preparing: t("training.preparing"),
  training: t("training.training"),
  opening: t("training.opening"),
};
const WAITS = {
  waiting: t("training.waits_for_machine"),
  suspended: t("training.waits_suspended"),
  store: t("training.waits_for_disk"),
  vote: t("training.waits_for_vote"),
};

function roughly(seconds) {
  if (seconds < MINUTE_S) return t("training.under_a_minute");
  const [unit, value] = seconds < 1.5 * HOUR_S ? ["minute", seconds / MINUTE_S] : ["hour", seconds / HOUR_S];
  const format = new Intl.NumberFormat(locale, { style: "unit", unit, unitDisplay: "long", maximumFractionDigits: 0 });
  return t("training.about", { time: format.format(value) });
}

// A prediction assumes machines that do nothing else.
const predicted = (seconds) => t("training.predicted", { time: roughly(seconds) });

function whyItWaits({ training, unix_s }) {
  const isStuck = training.phase === "preparing" && unix_s - training.unix_s > STUCK_S;
  return isStuck ? t("training.waits_for_server") : WAITS[training.waits];
}

// Returns the prediction for the present examples, or `null` while it is made. The page works without one.
function useForecast({ examples, current, machines }) {
  const [forecast, setForecast] = useState(null);
  useEffect(() => {
    let isWanted = true;
    organize("model/forecast")
      .catch(() => ({ expected_s: null }))
      .then((reply) => isWanted && setForecast(reply));
    return () => {
      isWanted = false;
    };
  }, [examples.approved, current?.id, machines]);
  return forecast;
}

// A button that asks before it posts `body` to `path`. The dialog keeps what was shown when it was opened.
function Decision({ label, quiet, title, help, path, body, reload }) {
  const [asked, setAsked] = useState(null);
  async function decide() {
    await organize(path, asked.body);
    await reload();
  }
  return html`
    <button class=${quiet ? "quiet start" : "start"} onClick=${() => setAsked({ title, help, body })}>${label}</button>
    ${
      asked &&
      html`
        <${Confirm} title=${asked.title} action=${label} onConfirm=${decide} onClose=${() => setAsked(null)}>
          <p>${asked.help}</p>
        <//>`
    }`;
}

// The choice of `--links home`, with the predicted time of either answer.
function Links({ forecast: { expected_s, home_links }, isHome, onChange }) {
  const choice = (value, label, seconds) => html`
    <label class="check">
      <input type="radio" name="links" checked=${isHome === value} onChange=${() => onChange(value)} />
      <span>${label}: ${roughly(seconds)}</span>
    </label>`;
  return html`
    <div role="radiogroup" aria-label=${t("training.links")}>
      ${choice(false, t("training.links_fast"), expected_s)}
      ${choice(true, t("training.links_home"), home_links.total_s)}
      <p class="muted note">
        ${home_links.pays ? t("training.links_home_pays") : t("training.links_home_needless")}${" "}
        ${home_links.lowers_rank && t("training.links_lower_rank")}${" "}
        ${home_links.left_out > 0 && t("training.links_left_out", { count: home_links.left_out })}
      </p>
    </div>`;
}

const expectedS = (forecast, isHome) => (isHome ? forecast?.home_links?.total_s : forecast?.expected_s);

function Start({ model: { examples, obstacle, training, winner, winner_is_new }, forecast, reload }) {
  // After a lost reply, another tap repeats the same request.
  const nonce = useRef(newNonce());
  const [wantsHome, setWantsHome] = useState(false);
  const isHome = wantsHome && Boolean(forecast?.home_links);
  const [start, { busy, error }] = useAction(async () => {
    await organize("model/train", { nonce: nonce.current, home_links: isHome });
    nonce.current = newNonce();
    await reload();
  });
  const [dismiss, dismissal] = useAction(async () => {
    await organize("model/cancel", { training: training.number });
    await reload();
  });
  const blocked = obstacle ? failure(obstacle.reason) : forecast?.lacks_memory && failure("no_training_memory");
  const offersHome = !blocked && forecast?.home_links;
  const areFew = examples.approved < ENOUGH_EXAMPLES;
  const expected =
    forecast?.expected_s === null ? t("training.time_unknown") : forecast && predicted(expectedS(forecast, isHome));
  return html`
    <${Card} title=${t("training.title")}>
      ${
        training?.failure &&
        html`
          <p><b>${t("training.failed")}</b></p>
          <${Failure} tone="bad" error=${failure(training.reason_code, training.failure)} />
          <button class="quiet start" onClick=${dismiss}>${t("training.dismiss")}</button>
          <${Failure} error=${dismissal.error} />`
      }
      ${training?.outcome === "canceled" && html`<p class="muted">${t("training.canceled")}</p>`}
      <${Facts} rows=${[
        [t("training.examples"), t("training.approved_count", { count: examples.approved })],
        [t("training.new"), examples.new !== examples.approved && t("training.new_count", { count: examples.new })],
        [t("training.expected"), examples.approved && examples.changed && (expected ?? t("common.loading"))],
      ]} />
      <${Failure} tone="warning" error=${blocked} />
      ${!blocked && winner_is_new && html`<p>${t("training.promote_first", winner)}</p>`}
      ${!blocked && areFew && html`<p>${t("training.few", { least: ENOUGH_EXAMPLES })}</p>`}
      ${offersHome && html`<${Links} forecast=${forecast} isHome=${isHome} onChange=${setWantsHome} />`}
      <button class="start" disabled=${busy || Boolean(blocked)} onClick=${start}>${t("training.start")}</button>
      <${Failure} error=${error} />
      <p class="muted note">${t("training.start_help")}</p>
    <//>`;
}

function Progress({ model, forecast, reload }) {
  const { phase, step = 0, steps, left_s, base, waits_reason, home_links } = model.training;
  const total = expectedS(forecast, home_links);
  const expected = total && predicted(total * (steps ? 1 - step / steps : 1));
  const waits = whyItWaits(model);
  const left = !waits && phase !== "opening" && (left_s ? roughly(left_s) : expected);
  return html`
    <${Card} title=${t("training.running")}>
      <p role="status"><b>${PHASES[phase]}</b></p>
      <progress aria-label=${t("training.progress")} max=${steps ?? 1} value=${step} />
      <${Facts} rows=${[
        [t("training.progress"), steps && t("training.steps", { step, steps })],
        [t("training.left"), left],
        [t("training.links"), home_links && t("training.links_home")],
      ]} />
      ${waits && html`<div class="banner warning failure"><p>${waits}</p><${Details} message=${waits_reason} /></div>`}
      ${model.current && base !== model.current.id && html`<p>${t("training.model_changed", model.current)}</p>`}
      <p class="muted note">${t("training.running_help")}</p>
      <${Decision}
        quiet
        label=${t("training.cancel")}
        title=${t("training.cancel_title")}
        help=${t("training.cancel_help")}
        path="model/cancel"
        body=${{ training: model.training.number }}
        reload=${reload}
      />
    <//>`;
}

function NewestVote({ model: { vote, retracted }, reload }) {
  const [tone, outcome] = OUTCOMES[vote.outcome];
  return html`
    <${Card} title=${t("training.vote", vote)}>
      <p><span class="state ${tone}">${outcome}</span></p>
      <p>${t("tally.counts", { ...vote, count: vote.for_candidate })} <a href="#/vote">${t("training.to_vote")}</a></p>
      ${retracted && html`<p>${t("training.retracted")}</p>`}
      ${vote.outdated && !vote.promoted && html`<p>${t("tally.outdated", vote)} ${t("tally.outdated_effect")}</p>`}
      ${
        vote.outcome === "open" &&
        html`
          <${Decision}
            quiet
            label=${t("training.close_vote")}
            title=${t("training.close_title")}
            help=${t("training.close_help")}
            path="model/close-vote"
            body=${{ vote: vote.vote }}
            reload=${reload}
          />`
      }
    <//>`;
}

const Current = ({ model: { current, previous, winner, winner_is_new }, reload }) => html`
  <${Card} title=${t("training.current")}>
    <p><a href="#/releases/${current.id}">${current.name}</a></p>
    ${
      winner &&
      html`
        <p>${winner_is_new ? t("training.winner", winner) : t("training.rolled_back", winner)}</p>
        <${Decision}
          quiet=${!winner_is_new}
          label=${t("training.promote")}
          title=${t("training.promote_title", winner)}
          help=${t("training.promote_help")}
          path="model/promote"
          body=${{ release: winner.id }}
          reload=${reload}
        />`
    }
    ${
      previous &&
      html`
        <${Decision}
          quiet
          label=${t("training.roll_back")}
          title=${t("training.roll_back_title", previous)}
          help=${t("training.roll_back_help", current)}
          path="model/rollback"
          body=${{ release: current.id }}
          reload=${reload}
        />`
    }
  <//>`;

function Model({ model, reload }) {
  const forecast = useForecast(model);
  const Training = model.training?.phase ? Progress : Start;
  return html`
    ${model.current && html`<${Current} model=${model} reload=${reload} />`}
    ${model.vote && html`<${NewestVote} model=${model} reload=${reload} />`}
    <${Training} model=${model} forecast=${forecast} reload=${reload} />`;
}

function View() {
  const [answer, reload] = useLoaded(() => organize("model"));
  return html`<${Asked} answer=${answer}>${(model) => html`<${Model} model=${model} reload=${reload} />`}<//>`;
}

async function attention() {
  const model = await organize("model");
  const { training, examples, obstacle, winner, winner_is_new } = model;
  const texts = [
    winner_is_new && t("training.winner", winner),
    training?.failure && t("training.failed"),
    training?.phase && whyItWaits(model),
    !obstacle && !winner_is_new && examples.new >= ENOUGH_EXAMPLES && t("training.enough", { count: examples.new }),
  ];
  return texts.filter(Boolean).map((text) => ({ text }));
}

export default { route: "model", title: t("training.section"), help: t("training.help"), View, attention };
