// Questions that the documents do not answer: the button that submits one, and the producers' list of them.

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
  useEffect(() => void load(), []);
  const [shown, more] = useSome(questions ?? [], QUESTIONS_AT_ONCE);
  return html`
    <${Card} title=${t("unanswered.title")}>
      <${Failure} error=${error} />
      ${questions?.length === 0 && html`<${Empty}>${t("unanswered.none")}<//>`}
      ${shown.map(
        (one) => html`
          <div class="said">
            <b>${t("unanswered.askers", { count: one.count })} · ${moment(one.unix_s)}</b>
            <p dir="auto">${one.question}</p>
          </div>`,
      )}
      ${more}
    <//>`;
}
