// Looks up the catalog's texts in the first language of the browser's list that the catalog has.

import { CATALOG, LANGUAGES } from "./catalog.js";
import { html } from "./vendor/htm-preact.js";

const PLACEHOLDER = /\{(\w+)\}/;
const BOLD = /<b>(.*?)<\/b>/;
// Browsers may report tags that `Intl` refuses, such as "en-US@posix".
const LANGUAGE_AND_REGION = /^([a-z]+)(?:-[a-z]{2}\b)?/;

// A page whose texts are not in the catalog names its only language.
const { onlyLanguage } = document.documentElement.dataset;
// `locale` also has the region, which decides how numbers and dates are written.
export const [locale, language] = [onlyLanguage ?? "", ...navigator.languages, LANGUAGES[0]]
  .map((tag) => LANGUAGE_AND_REGION.exec(tag.toLowerCase()))
  .find((match) => LANGUAGES.includes(match?.[1]));
document.documentElement.lang = language;

const plurals = new Intl.PluralRules(locale);
const numbers = new Intl.NumberFormat(locale);

export const hasText = (key) => Object.hasOwn(CATALOG, key);

function template(key, { count }) {
  const text = CATALOG[key][language];
  return typeof text === "string" ? text : (text[plurals.select(count)] ?? text.other);
}

const formatted = (value) => (typeof value === "number" ? numbers.format(value) : value);
const filled = (text, values) =>
  text.split(PLACEHOLDER).map((piece, at) => (at % 2 ? formatted(values[piece]) : piece));

// Returns a text as a string.
export const t = (key, values = {}) => filled(template(key, values), values).join("");

// Returns a text as nodes: its `<b>` is bold, and `values` may be elements. Strings among them stay text.
export const rich = (key, values = {}) =>
  template(key, values)
    .split(BOLD)
    .map((piece, at) => (at % 2 ? html`<b>${filled(piece, values)}</b>` : filled(piece, values)));
