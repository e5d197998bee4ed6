// Formats numbers, sizes, durations and times.
import { locale } from "./texts.js";

const plain = new Intl.NumberFormat(locale);
const three = new Intl.NumberFormat(locale, { maximumSignificantDigits: 3 });

function scaled(value, base, units) {
  const power = Math.min(Math.max(Math.floor(Math.log(value || 1) / Math.log(base)), 0), units.length - 1);
  const figure = value / base ** power;
  return `${figure >= 1000 ? plain.format(Math.round(figure)) : three.format(figure)} ${units[power]}`.trim();
}

export const number = (value) => plain.format(value);
export const speed = (value) => three.format(value);
export const amount = (value) => scaled(value, 1000, ["", "thousand", "million", "billion", "trillion"]);
export const bytes = (value) => scaled(value, 1024, ["B", "KiB", "MiB", "GiB", "TiB"]);
export const flop = (value) => scaled(value, 1000, ["FLOP", "kFLOP", "MFLOP", "GFLOP", "TFLOP", "PFLOP", "EFLOP"]);
// `count`, `amount`, `unit` and `duration` are English, for the views of operators.
export const count = (value, thing) => `${number(value)} ${thing}${value === 1 ? "" : "s"}`;
export const share = (part, whole) =>
  part && part < whole / 100 ? "<1 %" : `${Math.round((100 * part) / (whole || 1))} %`;
export const unit = (session) => (session.unit === "rows" ? "examples" : "tokens");
export const sentence = (text) => text && text[0].toUpperCase() + text.slice(1) + (/[.!?]$/.test(text) ? "" : ".");

export function duration(seconds) {
  if (seconds < 90) return `${Math.max(Math.round(seconds), 0)} s`;
  const minutes = Math.round(seconds / 60);
  if (minutes < 90) return `${minutes} min`;
  return minutes < 2880 ? `${Math.floor(minutes / 60)} h ${minutes % 60} min` : `${Math.round(minutes / 1440)} days`;
}

const clock = new Intl.DateTimeFormat(locale, { timeStyle: "medium", hourCycle: "h23" });
const day = new Intl.DateTimeFormat(locale, { dateStyle: "medium", timeStyle: "short", hourCycle: "h23" });
// A document's date, which is YYYY, YYYY-MM or YYYY-MM-DD.
export function documentDate(date) {
  const [, hasMonth, hasDay] = date.split("-");
  const parts = { year: "numeric", month: hasMonth && "short", day: hasDay && "numeric" };
  return new Date(date).toLocaleDateString(locale, { ...parts, timeZone: "UTC" });
}

export const moment = (unixS) => (Date.now() / 1000 - unixS < 43200 ? clock : day).format(unixS * 1000);
export const dayAndTime = (unixS) => day.format(unixS * 1000);
