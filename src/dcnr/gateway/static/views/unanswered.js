// Questions that the documents do not answer: the button that submits one, and the moderators' list of them.

import { useWrite } from "../actions.js";
import { Confirm } from "../dialogs.js";
import { Failure } from "../failures.js";
import { send } from "../live.js";
import { useFetched } from "../loading.js";
import { Card, Empty, useSome } from "../parts.js";
import { useSubmit } from "../submitting.js";
import { t } from "../texts.js";
import { html, useState } from "../vendor/htm-preact.js";
import { moment } from "../words.js";

const QUESTIONS_AT_ONCE = 5;

function ConfirmQuestion({ me, question, onSubmitted, onClose }) {
  const submit = useSubmit(me);
  return html`
    <${Confirm}
      title=${t("unanswered.submit")}
      action=${t("share.submit")}
      onConfirm=${(write) => submit(write, "api/v1/unanswered", { question }).then(onSubmitted)}
      onClose=${onClose}
    >
      <p>${t("unanswered.confirm", { question })}</p>
      <p class="muted">${t("unanswered.audience")}</p>
    <//>`;
}

export function SubmitQuestion({ me, question }) {
  const [asking, setAsking] = useState(false);
  const [submitted, setSubmitted] = useState(null);
  const onSubmitted = () => setSubmitted(question);
  return html`
    <button class="quiet" disabled=${submitted === question} onClick=${() => setAsking(true)}>
      ${submitted === question ? t("unanswered.submitted") : t("unanswered.submit")}
    </button>
    ${asking && html`<${ConfirmQuestion} ...${{ me, question, onSubmitted }} onClose=${() => setAsking(false)} />`}`;
}

// The list is loaded anew when `changes` is another value. `onChange`, which is called after a question is dismissed,
// has to see to that.
export function Unanswered({ changes, onChange }) {
  const [{ data, error }] = useFetched(() => send("api/v1/unanswered/search", {}, { once: true }), [changes]);
  const questions = data?.questions;
  const [dismiss, dismissing] = useWrite(async (write, { submissions }) => {
    try {
      for (const submission of submissions)
        await write("api/v1/moderation", { submission, seen: data.seen, action: "remove" });
    } finally {
      onChange();
    }
  });
  const [shown, more] = useSome(questions ?? [], QUESTIONS_AT_ONCE);
  return html`
    <${Card} title=${t("unanswered.title")}>
      <${Failure} error=${error || dismissing.error} />
      ${questions?.length === 0 && html`<${Empty}>${t("unanswered.none")}<//>`}
      ${shown.map(
        (one) => html`
          <div key=${one.submissions[0]} class="row spread">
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
