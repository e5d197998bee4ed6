// A person's own submissions: writing, uploading and withdrawing them, and the consent to be named.
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { ask, key, send, useAction } from "../live.js";
import { Card, Empty, Failure } from "../parts.js";
import { Example, Sharing, thanks } from "../sharing.js";
import { Waits } from "../standbys.js";
import { bytes, moment, number } from "../words.js";

const STATUS = { waiting: ["", "Waits for the store"], pending: ["starting", "Waits for review"], approved: ["finished", "Approved"], rejected: ["failed", "Rejected"] };
const WITHDRAW = "The text is deleted, also from the mirror. Datasets that were already frozen keep it, and trained weights keep what they learned.";

function Writing({ me, onSubmitted }) {
  const [offer, setOffer] = useState(null);
  const [said, setSaid] = useState("");
  function write(event) {
    event.preventDefault();
    const { question, answer } = event.target.elements;
    setOffer({ form: event.target, examples: [{ prompt: [{ role: "user", content: question.value.trim() }], chosen: answer.value.trim() }] });
  }
  const [upload, { busy, error }] = useAction(async ({ target }) => {
    const [file] = target.files;
    target.value = "";
    if (file.size > me.batch_bytes) throw new Error(`${file.name} has ${bytes(file.size)}, and at most ${bytes(me.batch_bytes)} are possible: divide it`);
    setOffer(await (await ask(`api/v1/submissions/preview?name=${encodeURIComponent(file.name)}`, { body: file })).json());
  });
  function close(reply) {
    if (reply) offer.form?.reset(), setSaid(thanks(reply)), onSubmitted();
    setOffer(null);
  }
  return html`
    <${Card} title="Teach the model">
      <form class="column" onSubmit=${write}>
        <label class="field">Question<textarea name="question" rows="2" required /></label>
        <label class="field">Good answer<textarea name="answer" rows="3" required /></label>
        <button class="start">Preview</button>
      </form>
      <label class="field">Or upload a file
        <input type="file" accept=".csv,.tsv,.txt,.json,.jsonl,.ndjson" disabled=${busy} onChange=${upload} />
      </label>
      <p class="muted note">
        CSV with the columns Question and Answer, or JSON Lines with messages. Up to ${number(me.batch_examples)} examples and ${bytes(me.batch_bytes)} at once, each of at most ${bytes(me.example_bytes)}.
      </p>
      <${Failure} error=${error} /><p role="status">${said}</p>
      ${offer && html`
        <${Sharing} me=${me} examples=${offer.examples} onClose=${close}>
          ${Object.entries(offer.notes ?? {}).map(([heading, note]) => html`<p class="muted note">${heading}: ${note}</p>`)}
        <//>`}
    <//>`;
}

// Says which copies of a withdrawn text remain.
const withdrawn = ({ waiting, lacking }) =>
  (waiting ? "Withdrawn at this standby. The community's store deletes its copy when it is back." : "Withdrawn.") +
  (lacking.length
    ? ` These standbys may keep the text until they next reach the store: ${lacking.join(", ")}. If examples still wait at one, withdraw them there.`
    : "");

function Own({ me, changes }) {
  const [list, setList] = useState(null);
  const [said, setSaid] = useState("");
  const [load, loading] = useAction(async (shown = []) => {
    const page = await send(`api/v1/submissions?before=${shown.at(-1)?.number ?? 0}`);
    // The numbers of waiting examples change when an older one is withdrawn.
    const unseen = page.submissions.filter(({ id }) => !shown.some((one) => one.id === id));
    setList({ ...page, submissions: [...shown, ...unseen] });
  });
  const [withdraw, { busy, error }] = useAction(async (submission) => {
    if (!confirm(`Withdraw ${submission ? "this example" : `all ${number(list.total)} of your examples`}? ${WITHDRAW}`)) return;
    setSaid(withdrawn(await send("api/v1/submissions/withdraw", submission ? { submission } : { all: true })));
    await load(submission ? list.submissions.filter((one) => one.id !== submission) : []);
  });
  useEffect(() => void load(), [changes]);
  useEffect(() => void (!me.waits_for && list?.submissions.some((one) => one.status === "waiting") && load()), [me]);
  const all = list?.total > 1 && html`<button class="quiet" disabled=${busy} onClick=${() => withdraw()}>Withdraw all</button>`;
  return html`
    <${Card} title="Your examples${list?.total ? ` (${number(list.total)})` : ""}" aside=${all}>
      <${Failure} error=${error || loading.error} /><p role="status">${said}</p>
      ${!list?.total && html`<${Empty}>${list ? "You have submitted none." : "Loading…"}<//>`}
      ${list?.submissions.map((one) => html`
        <article key=${one.id} class="submission">
          <div class="row">
            <span class="state ${STATUS[one.status][0]}">${STATUS[one.status][1]}</span>
            <time class="muted note">${moment(one.unix_s)}</time>
            <button class="quiet" disabled=${busy} onClick=${() => withdraw(one.id)}>Withdraw</button>
          </div>
          <${Example} example=${one.example} />
        </article>`)}
      ${list?.more && html`<button class="more" onClick=${() => load(list.submissions)}>Show more</button>`}
    <//>`;
}

function Profile({ me }) {
  const [named, setNamed] = useState(me.named);
  const [agree, { error }] = useAction(async ({ target: { checked } }) => {
    setNamed(checked);
    try {
      me.named = (await send("api/v1/me/consent", { named: checked })).named;
    } finally {
      setNamed(me.named);
    }
  });
  const signOut = () => confirm("You need your personal link to come back. Conversations stay in this browser unless you delete them first. Sign out?") && (key.set(""), location.replace(location.pathname));
  return html`
    <${Card} title="You: ${me.name}" aside=${key.get() && html`<button class="quiet" onClick=${signOut}>Sign out</button>`}>
      <label class="check">
        <input type="checkbox" checked=${named} disabled=${Boolean(me.waits_for)} onChange=${agree} /> Name me and my machines on the pages of releases and in their model cards. Cards that were already exported do not change.
      </label>
      <${Waits} me=${me} what="Changing this" /><${Failure} error=${error} />
    <//>`;
}

export function Examples({ me }) {
  const [changes, setChanges] = useState(0);
  return html`<${Writing} me=${me} onSubmitted=${() => setChanges(changes + 1)} /><${Profile} key=${`${me.waits_for}`} me=${me} /><${Own} me=${me} changes=${changes} />`;
}
