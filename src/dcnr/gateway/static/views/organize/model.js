// The organizers' section for the model: train on the approved examples, end the vote, promote its winner, roll back.

import { useWrite } from "../../actions.js";
import { Confirm } from "../../dialogs.js";
import { Details, Failure, failure } from "../../failures.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, Facts } from "../../parts.js";
import { newNonce } from "../../secret-link.js";
import { locale, t } from "../../texts.js";
import { html, useMemo, useState } from "../../vendor/htm-preact.js";
import { Fate, Result } from "../tally.js";
import { organize } from "./parts.js";

// From so many examples on, some are held out as test questions for the vote.
const ENOUGH_EXAMPLES = 20;
const MINUTE_S = 60;
const HOUR_S = 3600;
// Freezing the examples takes seconds or minutes.
const STUCK_S = HOUR_S / 2;
const PHASES = {
  preparing: t("training.preparing"),
  training: t("training.training"),
  recovering: t("training.recovering"),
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

// Follows the prediction for the present examples and machines; `undefined` while it is made. The page works without.
function useForecast({ examples, current, training }) {
  // Once steps are done, the speed is measured.
  const isNeeded = !training?.step;
  const load = async () => isNeeded && organize("model/forecast").catch(() => ({ expected_s: null }));
  return useLoaded(load, [isNeeded, examples.approved, current?.id])[0].data || undefined;
}

// A button that has `ask` confirm its `label`, before `body` is posted to `path`.
const Decision = ({ ask, quiet, ...question }) =>
  html`<button class=${quiet ? "quiet start" : "start"} onClick=${() => ask(question)}>${question.label}</button>`;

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
        ${home_links.lowers_rank && t("training.links_lower_rank")}
      </p>
    </div>`;
}

const expectedS = (forecast, isHome) => (isHome ? forecast?.home_links?.total_s : forecast?.expected_s);

function Start({ model: { examples, obstacle, training, winner, winner_is_new, seen }, forecast, post, busy }) {
  // After a lost reply, another tap repeats the same request.
  const nonce = useMemo(newNonce, [training?.number]);
  const [wantsHome, setWantsHome] = useState(false);
  const isHome = wantsHome && Boolean(forecast?.home_links);
  const start = () => post("train", { nonce, home_links: isHome, seen });
  const dismiss = () => post("cancel", { training: training.number, seen: training.outcome });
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
          <button class="quiet start" onClick=${dismiss}>${t("training.dismiss")}</button>`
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
      <p class="muted note">${t("training.start_help")}</p>
    <//>`;
}

// Only a training without steps has a prediction, which would contradict the speed that was measured before a recovery.
function timeLeft({ step, left_s, home_links }, forecast) {
  if (typeof left_s === "number") return roughly(left_s);
  if (step) return t("training.measuring");
  const seconds = expectedS(forecast, home_links);
  return seconds && predicted(seconds);
}

function Progress({ model, forecast, ask }) {
  const { number, outcome, phase, step = 0, steps, base, waits_reason, home_links } = model.training;
  const waits = whyItWaits(model);
  const left = !waits && phase !== "opening" && timeLeft(model.training, forecast);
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
        path="cancel"
        body=${{ training: number, seen: outcome }}
        ask=${ask}
      />
    <//>`;
}

const NewestVote = ({ model: { vote, retracted }, ask }) => html`
  <${Card} title=${t("training.vote", vote)}>
    <p><${Result} tally=${vote} /></p>
    <${Fate} tally=${vote} />
    <p>${t("tally.counts", { ...vote, count: vote.for_candidate })} <a href="#/vote">${t("training.to_vote")}</a></p>
    ${retracted && html`<p>${t("training.retracted")}</p>`}
    ${
      vote.outcome === "open" &&
      html`
        <${Decision}
          quiet
          label=${t("training.close_vote")}
          title=${t("training.close_title")}
          help=${t("training.close_help")}
          path="close-vote"
          body=${{ vote: vote.vote }}
          ask=${ask}
        />`
    }
  <//>`;

const Current = ({ model: { current, previous, winner, winner_is_new, seen }, ask }) => html`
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
          path="promote"
          body=${{ release: winner.id, seen }}
          ask=${ask}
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
          path="rollback"
          body=${{ release: current.id, seen }}
          ask=${ask}
        />`
    }
  <//>`;

// The actions live here, so that their dialog and their outcome outlast the card that has offered them.
function Model({ model, reload }) {
  const forecast = useForecast(model);
  const [asked, ask] = useState(null);
  const decide = (write, path, body) => write(`api/v1/organize/model/${path}`, body).finally(reload);
  const [post, { busy, error, cancel }] = useWrite(decide);
  const Training = model.training?.phase ? Progress : Start;
  return html`
    ${model.current && html`<${Current} model=${model} ask=${ask} />`}
    ${model.vote && html`<${NewestVote} model=${model} ask=${ask} />`}
    <${Training} model=${model} forecast=${forecast} ask=${ask} post=${post} busy=${busy} />
    <${Failure} error=${error} />
    ${
      asked &&
      html`
        <${Confirm}
          title=${asked.title}
          action=${asked.label}
          onConfirm=${(write) => decide(write, asked.path, asked.body).then(cancel)}
          onClose=${() => ask(null)}
        >
          <p>${asked.help}</p>
        <//>`
    }`;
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
