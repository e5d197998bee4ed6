// The organizers' section for health: what is wrong, who answers, the second copy, disks, certificates and versions.

import { Details } from "../../failures.js";
import { useLoaded } from "../../loading.js";
import { Asked, Card, useSome } from "../../parts.js";
import { locale, t } from "../../texts.js";
import { html } from "../../vendor/htm-preact.js";
import { bytes, dayAndTime } from "../../words.js";
import { Cleanup } from "./cleanup.js";
import { Guests } from "./guests.js";
import { organize } from "./parts.js";

const MACHINES_AT_ONCE = 8;
const NAMES_MOST = 5;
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
// What to do about the findings that a machine would end, if the server knows of none that is off.
const OTHER_REMEDIES = {
  no_pnode: "health.need_trusted",
  no_trusted: "health.need_trusted",
  unaudited: "health.need_trusted",
  serving_limited: "health.need_memory",
  no_copy: "health.tell_server",
  uncopied: "health.need_copy",
  copy_old: "health.need_copy",
};
const ROLES = { server: "health.server", standby: "health.copy_machine" };

// A machine's name with that of its owner, who is the one to ask.
const titled = (name, owners) => (Object.hasOwn(owners, name) ? `${name} (${owners[name]})` : name);

function listed(names, owners) {
  const shown = names.slice(0, NAMES_MOST).map((name) => titled(name, owners));
  return [...shown, ...(names.length > NAMES_MOST ? ["…"] : [])].join(", ");
}

function textKey({ kind, urgent, role, unix_s }, nowUnixS) {
  if (kind === "unreachable" && urgent) return "health.none_reachable";
  if (kind === "serving_limited" && urgent) return "health.none_serving";
  const keys = FINDINGS[kind];
  return typeof keys === "string" ? keys : keys[role || (unix_s > nowUnixS ? "coming" : "past")];
}

function worded(finding, { unix_s: nowUnixS, owners }) {
  const { kind, names, count, unix_s, switch_on } = finding;
  if (kind === "no_copy" && names.length) return t("health.first_copy");
  if (kind === "uncopied" && names.length) return t("health.catching_up");
  const values = { names: listed(names, owners), count, free: bytes(count), time: dayAndTime(unix_s) };
  const text = t(textKey(finding, nowUnixS), values);
  if (!OTHER_REMEDIES[kind]) return text;
  const remedy = switch_on.length ? "health.switch_on" : OTHER_REMEDIES[kind];
  return `${text} ${t(remedy, { names: listed(switch_on, owners), count: switch_on.length })}`;
}

function copyAge({ behind_s, is_current }) {
  if (is_current) return t("health.copy_current");
  if (behind_s < 0) return t("health.copy_unknown");
  const [unit, seconds] = UNITS.find(([, seconds]) => behind_s >= seconds) ?? [];
  if (!unit) return t("health.copy_incomplete");
  return t("health.copy_age", {
    age: new Intl.RelativeTimeFormat(locale).format(-Math.floor(behind_s / seconds), unit),
  });
}

const Entry = ({ title, children }) => html`<li class="entry"><p><b><bdi>${title}</bdi></b>${children}</p></li>`;
const Line = ({ children }) => html`<span class="muted">${children}</span>`;

const Findings = ({ findings, ...health }) => html`
  ${!findings.length && html`<div class="banner good"><p>${t("health.all_well")}</p></div>`}
  ${[...findings]
    .sort((first, second) => second.urgent - first.urgent)
    .map(
      (finding) => html`
        <div class="banner ${finding.urgent ? "bad" : "warning"}">
          <p>${worded(finding, health)}</p>
          <${Details} message=${finding.details} />
        </div>`,
    )}`;

function Summary({ serving, owners, copies, in_bucket, domains, trusted_until_unix_s }) {
  const answering = serving.length ? listed(serving, owners) : t("health.nobody");
  const ages = copies.map(copyAge);
  if (!ages.length) ages.push(in_bucket ? t("health.only_bucket") : t("health.copy_none"));
  const certificates = domains.map(({ name, unix_s }) => t("health.https_until", { name, time: dayAndTime(unix_s) }));
  if (trusted_until_unix_s) certificates.push(t("health.trusted_until", { time: dayAndTime(trusted_until_unix_s) }));
  const lines = (texts) => texts.map((text) => html`<${Line}>${text}<//>`);
  return html`
    <${Card} title=${t("health.summary")}>
      <ul>
        <${Entry} title=${t("health.serving")}>${lines([answering])}<//>
        <${Entry} title=${t("health.copy")}>${lines(ages)}<//>
        ${certificates.length > 0 && html`<${Entry} title=${t("health.certificates")}>${lines(certificates)}<//>`}
      </ul>
    <//>`;
}

function Machine({ role, name, version, disk, is_older, is_silent, owners, inBucket }) {
  const sizes = disk && {
    free: bytes(disk.free_bytes),
    size: bytes(disk.size_bytes),
    used: bytes(disk.used_bytes),
    limit: bytes(disk.limit_bytes),
  };
  const unmeasured = role === "server" && inBucket ? t("health.bucket") : t("health.disk_unknown");
  return html`
    <${Entry} title=${ROLES[role] ? t(ROLES[role]) : titled(name, owners)}>
      ${is_silent && html`<${Line}>${t("health.off")}<//>`}
      <${Line}>${disk ? t("health.disk", sizes) : unmeasured}<//>
      ${disk?.limit_bytes > 0 && html`<${Line}>${t("health.limit", sizes)}<//>`}
      <${Line}>${version ? t(is_older ? "health.version_older" : "health.version", { version }) : t("health.older")}<//>
    <//>`;
}

const Absent = ({ name, is_paused, owners }) => html`
  <${Entry} title=${titled(name, owners)}><${Line}>${t(is_paused ? "health.paused" : "health.off")}<//><//>`;

function Machines({ machines, absent, owners, in_bucket }) {
  // A paused machine may still be connected.
  const working = machines.filter(({ name }) => !absent.some((machine) => machine.is_paused && machine.name === name));
  const entries = [
    ...working.map((machine) => html`<${Machine} ...${machine} owners=${owners} inBucket=${in_bucket} />`),
    ...absent.map((machine) => html`<${Absent} ...${machine} owners=${owners} />`),
  ];
  const [shown, more] = useSome(entries, MACHINES_AT_ONCE);
  return html`
    <${Card} title=${t("health.machines")}>
      <ul>${shown}</ul>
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
  const health = await organize("health");
  return health.findings.map((finding) => ({ text: worded(finding, health), urgent: finding.urgent }));
}

export default { route: "health", title: t("health.title"), help: t("health.help"), View, attention };
