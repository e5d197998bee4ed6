// The organizers' section for health: what is wrong, who answers, the second copy, disks, certificates and versions.

import { Details } from "../../failures.js";
import { Asked, Card, useSome } from "../../parts.js";
import { locale, t } from "../../texts.js";
import { html } from "../../vendor/htm-preact.js";
import { bytes, dayAndTime } from "../../words.js";
import { Cleanup } from "./cleanup.js";
import { Guests } from "./guests.js";
import { organize, useLoaded } from "./parts.js";

const MACHINES_AT_ONCE = 8;
const NAMES_MOST = 5;
const UP_TO_DATE_S = 120;
const UNITS = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
];

// The text of each kind of finding: by role if it has one, or else by whether its time has passed.
const FINDINGS = {
  no_copy: "health.no_copy",
  uncopied: "health.uncopied",
  no_standby: "health.no_standby",
  copy_old: "health.copy_old",
  copy_failing: "health.copy_failing",
  set_aside: "health.set_aside",
  standby_unreachable: "health.standby_unreachable",
  standby_without_gateway: "health.standby_unreachable",
  one_server: "health.one_server",
  barred: "health.barred",
  unreachable: "health.unreachable",
  no_pnode: "health.no_machine",
  no_trusted: "health.no_trusted",
  serving_limited: "health.serving_limited",
  unaudited: "health.unaudited",
  home: "health.home",
  store_full: "health.store_full",
  certificate: { coming: "health.certificate_ends", past: "health.certificate_ended" },
  trust: { coming: "health.trust_ends", past: "health.trust_ended" },
  charter: { coming: "health.charter_ends", past: "health.charter_ended" },
  disk: { server: "health.disk_server", standby: "health.disk_copy", pnode: "health.disk_machine" },
  older: { server: "health.older_server", standby: "health.older_copy", pnode: "health.older_machines" },
  too_old: { standby: "health.too_old_copy", pnode: "health.too_old_machines" },
};
const ROLES = { server: "health.server", standby: "health.copy" };

const listed = (names) => names.slice(0, NAMES_MOST).join(", ") + (names.length > NAMES_MOST ? ", …" : "");

function worded({ kind, urgent, role, names, count, unix_s }, nowUnixS) {
  if (kind === "unreachable" && urgent) return t("health.none_reachable", { names: listed(names) });
  if (kind === "no_copy" && names.length) return t("health.first_copy");
  if (kind === "uncopied" && names.length) return t("health.catching_up");
  const keys = FINDINGS[kind];
  const key = typeof keys === "string" ? keys : keys[role || (unix_s > nowUnixS ? "coming" : "past")];
  return t(key, { names: listed(names), count, free: bytes(count), time: dayAndTime(unix_s) });
}

function copyAge(behindS) {
  if (behindS < 0) return t("health.copy_unknown");
  if (behindS < UP_TO_DATE_S) return t("health.copy_current");
  const [unit, seconds] = UNITS.find(([, seconds]) => behindS >= seconds);
  return t("health.copy_age", {
    age: new Intl.RelativeTimeFormat(locale).format(-Math.floor(behindS / seconds), unit),
  });
}

const Entry = ({ title, children }) => html`<li class="entry"><p><b><bdi>${title}</bdi></b>${children}</p></li>`;
const Line = ({ children }) => html`<span class="muted">${children}</span>`;

const Findings = ({ findings, unix_s }) => html`
  ${!findings.length && html`<div class="banner good"><p>${t("health.all_well")}</p></div>`}
  ${[...findings]
    .sort((first, second) => second.urgent - first.urgent)
    .map(
      (finding) => html`
        <div class="banner ${finding.urgent ? "bad" : "warning"}">
          <p>${worded(finding, unix_s)}</p>
          <${Details} message=${finding.details} />
        </div>`,
    )}`;

function Summary({ serving, copies_behind_s, in_bucket, domains, trusted_until_unix_s }) {
  const copies = copies_behind_s.map(copyAge);
  if (!copies.length) copies.push(in_bucket ? t("health.only_bucket") : t("health.copy_none"));
  const certificates = domains.map(({ name, unix_s }) => t("health.https_until", { name, time: dayAndTime(unix_s) }));
  if (trusted_until_unix_s) certificates.push(t("health.trusted_until", { time: dayAndTime(trusted_until_unix_s) }));
  const lines = (texts) => texts.map((text) => html`<${Line}>${text}<//>`);
  return html`
    <${Card} title=${t("health.summary")}>
      <ul>
        <${Entry} title=${t("health.serving")}>${lines([serving.length ? listed(serving) : t("health.nobody")])}<//>
        <${Entry} title=${t("health.copy")}>${lines(copies)}<//>
        ${certificates.length > 0 && html`<${Entry} title=${t("health.certificates")}>${lines(certificates)}<//>`}
      </ul>
    <//>`;
}

function Machine({ role, name, version, disk, is_older, inBucket }) {
  const sizes = disk && {
    free: bytes(disk.free_bytes),
    size: bytes(disk.size_bytes),
    used: bytes(disk.used_bytes),
    limit: bytes(disk.limit_bytes),
  };
  const unmeasured = role === "server" && inBucket ? t("health.bucket") : t("health.disk_unknown");
  return html`
    <${Entry} title=${ROLES[role] ? t(ROLES[role]) : name}>
      <${Line}>${disk ? t("health.disk", sizes) : unmeasured}<//>
      ${disk?.limit_bytes > 0 && html`<${Line}>${t("health.limit", sizes)}<//>`}
      <${Line}>${version ? t(is_older ? "health.version_older" : "health.version", { version }) : t("health.older")}<//>
    <//>`;
}

function Machines({ machines, in_bucket }) {
  const [shown, more] = useSome(machines, MACHINES_AT_ONCE);
  return html`
    <${Card} title=${t("health.machines")}>
      <ul>${shown.map((machine) => html`<${Machine} ...${machine} inBucket=${in_bucket} />`)}</ul>
      ${more}
    <//>`;
}

function View({ me }) {
  const [answer, reload] = useLoaded(() => organize("health"));
  return html`
    <div class="column">
      <${Asked} answer=${answer}>
        ${(health) => html`
          <${Findings} ...${health} /><${Summary} ...${health} />
          ${me.community && html`<${Guests} />`}
          <${Machines} ...${health} />`}
      <//>
    </div>
    <${Cleanup} onFreed=${reload} />`;
}

async function attention() {
  const { findings, unix_s } = await organize("health");
  return findings.map((finding) => ({ text: worded(finding, unix_s), urgent: finding.urgent }));
}

export default { route: "health", title: t("health.title"), help: t("health.help"), View, attention };
