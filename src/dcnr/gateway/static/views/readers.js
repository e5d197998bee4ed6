// Which machines read a person's questions, and her switch that opens them to the machines of all members.

import { useWrite } from "../actions.js";
import { Failure } from "../failures.js";
import { Waits } from "../standbys.js";
import { t } from "../texts.js";
import { html } from "../vendor/htm-preact.js";

const READERS = { trusted: t("readers.trusted"), members: t("readers.members"), public: t("readers.public") };

// `serving` has the newest word of the gateway, and `me` that of the time when the page was loaded.
function audienceOf({ charter_audience = "trusted", opened_questions }, serving) {
  return serving.audience ?? (opened_questions && charter_audience === "trusted" ? "members" : charter_audience);
}

export const isWidened = (me, serving) => audienceOf(me, serving) !== "trusted";

export const readersText = (me, serving) =>
  me.community || me.nobody ? READERS[audienceOf(me, serving)] : t("readers.network");

// `onChange` is called when the server has stored the person's choice.
export function OpenQuestions({ me, onChange }) {
  const [open, { busy, error }] = useWrite(async (write, { target: { checked } }) => {
    me.opened_questions = (await write("api/v1/me/questions", { opened: checked })).opened_questions;
    onChange();
  });
  if (me.charter_audience !== "trusted" || !me.community) return null;
  return html`
    <label class="check">
      <input type="checkbox" checked=${me.opened_questions} disabled=${busy || Boolean(me.waits_for)}
        onChange=${open} />
      ${t("readers.open")}
    </label>
    <p class="muted note">${t("readers.open_help")}</p>
    <${Waits} me=${me} what=${t("waits.consent")} /><${Failure} error=${error} />`;
}
