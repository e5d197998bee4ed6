// Questions that the documents do not answer: the button that submits one, and the producers' list of them.

import { Failure } from "../failures.js";
import { ask, send, useAction } from "../live.js";
import { Card, Empty, useSome } from "../parts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { count, moment } from "../words.js";

const AUDIENCE =
  "Those who run the community see it, and can tell that it is yours. It is not used for training, " +
  "and you can withdraw it under Examples.";
const QUESTIONS_AT_ONCE = 5;

export function SubmitQuestion({ question }) {
  const [submitted, setSubmitted] = useState(false);
  const [submit, { busy, error }] = useAction(async () => {
    if (!confirm(`Submit "${question}" as an unanswered question?\n\n${AUDIENCE}`)) return;
    await send("api/v1/unanswered", { question });
    setSubmitted(true);
  });
  return html`
    <button class="quiet" disabled=${busy || submitted} onClick=${submit}>
      ${submitted ? "Question submitted" : "Submit the question"}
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
    <${Card} title="Unanswered questions">
      <${Failure} error=${error} />
      ${questions?.length === 0 && html`<${Empty}>Nobody has submitted one.<//>`}
      ${shown.map(
        (one) => html`
          <div class="said">
            <b>Asked by ${count(one.count, "member")} · ${moment(one.unix_s)}</b><p dir="auto">${one.question}</p>
          </div>`,
      )}
      ${more}
    <//>`;
}
