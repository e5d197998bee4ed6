// Questions that the documents do not answer: the button that submits one, and the moderators' list of them.

import { Failure } from "../failures.js";
import { ask, send, useAction } from "../live.js";
import { Card, Empty, useSome } from "../parts.js";
import { t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";

const QUESTIONS_AT_ONCE = 5;

export function SubmitQuestion({ question }) {
  const [submitted, setSubmitted] = useState(false);
  const [submit, { busy, error }] = useAction(async () => {
    if (!confirm(`${t("unanswered.confirm", { question })}\n\n${t("unanswered.audience")}`)) return;
    await send("api/v1/unanswered", { question });
    setSubmitted(true);
  });
  return html`
    <button class="quiet" disabled=${busy || submitted} onClick=${submit}>
      ${submitted ? t("unanswered.submitted") : t("unanswered.submit")}
    </button>
    <${Failure} error=${error} />`;
}

export function Unanswered() {
  const [questions, setQuestions] = useState(null);
  const [load, { error }] = useAction(async () => {
    const reply = await ask("api/v1/unanswered/search", { body: {} });
    setQuestions((await reply.json()).questions);
  });
  const [dismiss, dismissing] = useAction(async ({ submissions }) => {
    for (const submission of submissions) await send("api/v1/moderation", { submission, action: "remove" });
    await load();
  });
  useEffect(() => void load(), []);
  const [shown, more] = useSome(questions ?? [], QUESTIONS_AT_ONCE);
  return html`
    <${Card} title=${t("unanswered.title")}>
      <${Failure} error=${error || dismissing.error} />
      ${questions?.length === 0 && html`<${Empty}>${t("unanswered.none")}<//>`}
      ${shown.map(
        (one) => html`
          <div class="row spread">
            <div class="said">
              <b>${t("unanswered.askers", { count: one.count })} · ${moment(one.unix_s)}</b>
              <p dir="auto">${one.question}</p>
            </div>
            <button class="quiet" disabled=${dismissing.busy} onClick=${() => dismiss(one)}>
              ${t("moderation.dismiss")}
            </button>
          </div>`,
      )}
      ${more}
    <//>`;
}
