// The page of a join link, and that of people whom nobody has confirmed yet.

import { useWrite } from "../actions.js";
import { CommunityHeader } from "../app.js";
import { storage } from "../drafts.js";
import { Failure } from "../failures.js";
import { ask, key, linkTarget } from "../live.js";
import { Card, Empty } from "../parts.js";
import { newNonce } from "../secret-link.js";
import { abortAfter } from "../signals.js";
import { rich, t } from "../texts.js";
import { html, useEffect, useState } from "../vendor/htm-preact.js";
import { LinkOffer, offerLink } from "./devices.js";

const NONCE = "dcnr-join-nonce";
const NAME_CHARACTERS = 60;
const KEY_CHECK_MS = 3000;
const [UNKNOWN_KEY, REFUSED] = [401, 403];

// The secret of the join link in the address bar, if there is one. It stays there until the person has joined, so a
// messenger's browser can pass the link on to the phone's own.
export const joinSecret = () => /^#join=(\w*)/.exec(location.hash)?.[1];

// Whether this browser has a personal key that the gateway does not reject. During an outage, it counts as valid.
async function hasKey() {
  if (!key.isPersonal()) return false;
  const { status } = await ask("api/v1/me", { signal: abortAfter(KEY_CHECK_MS) }).catch((error) => error);
  return status !== UNKNOWN_KEY;
}

// The gateway derives the key from the nonce, so a retry gets the same one, also after a reload.
const keepNonce = () => storage.setText(NONCE, storage.getText(NONCE) ?? newNonce());

export function JoinPage({ secret, onKey }) {
  const [admits, setAdmits] = useState(false);
  function enter() {
    linkTarget.restore();
    onKey();
  }
  // Without a name, it only checks the link.
  const [join, { busy, error }] = useWrite(async (write, name) => {
    if (await hasKey()) return enter();
    const body = { secret, name, nonce: storage.getText(NONCE) ?? "" };
    const reply = await write("api/v1/join", body, { keyless: true, once: true });
    if (!reply.key) return setAdmits(true);
    key.set(reply.key);
    storage.setText(NONCE);
    offerLink();
    enter();
  });
  useEffect(() => void join(), []);
  function submit(event) {
    event.preventDefault();
    keepNonce();
    join(event.target.elements.person.value);
  }
  function content() {
    if (error?.status === REFUSED) return html`<${Failure} error=${error} />`;
    if (admits)
      return html`
        <p>${t("join.help")}</p>
        <form onSubmit=${submit}>
          <label class="field">
            ${t("join.name")}<input name="person" required maxlength=${NAME_CHARACTERS} autocomplete="name" />
          </label>
          <${Failure} error=${error || storage.error()} />
          <button disabled=${busy}>${t("join.submit")}</button>
        </form>`;
    if (!error) return html`<${Empty}>${t("page.connecting")}<//>`;
    return html`
      <${Failure} error=${error} />
      <button class="quiet start" onClick=${() => join()}>${t("common.try_again")}</button>`;
  }
  return html`
    <${CommunityHeader} title=${t("join.title")} who="" />
    <main>
      <${Card} name="join">
        <h1>${t("join.title")}</h1>
        ${content()}
        <p class="muted note">${t("join.already")}</p>
        <a class="start note" href="#/">${t("join.sign_in")}</a>
      <//>
    </main>`;
}

// The page polls the profile, so it goes on by itself when the person is confirmed.
export const Waiting = ({ me }) => html`
  <${Card} name="join">
    <h1>${t("join.waiting")}</h1>
    <p>${rich("join.unconfirmed", { name: html`<bdi>${me.name}</bdi>` })}</p>
    <p class="muted">${t("join.goes_on")}</p>
  <//>
  <div class="join"><${LinkOffer} /></div>`;
