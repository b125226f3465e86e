// Numbers, times and lists as text.

import { now } from "./store.js";

const collator = new Intl.Collator("en", { numeric: true });
/** @type {[string, number][]} */
const TIME_UNITS = [
  ["d", 86400],
  ["h", 3600],
  ["min", 60],
];

/** Compare two texts so that "web.2" comes before "web.10". */
export const compareText = collator.compare;

export const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

export const cores = (value) => String(Number(value.toFixed(value < 1 ? 2 : 1)));

export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, size)) / 10));
  return `${Number((size / 1024 ** power).toPrecision(3))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [unit, size] = TIME_UNITS.find(([, size]) => seconds >= size) ?? ["s", 1];
  return `${Math.floor(seconds / size)} ${unit}`;
}

export const ago = (at) => (now() - at < 1000 ? "just now" : `${duration(now() - at)} ago`);

export const timeOfDay = (at) => new Date(at).toTimeString().slice(0, 8);

/** Return the day in the browser's time zone, such as "2027-03-26". */
export const date = (at) => new Date(at).toLocaleDateString("sv");

export const dateAndTime = (at) => `${date(at)} ${timeOfDay(at)}`;

/** Return a text such as "a, b and c", or "a, b and 3 more" if there are more than `most` words. */
export function listWords(words, most) {
  const shown = words.length > most ? [...words.slice(0, most), `${words.length - most} more`] : words;
  return new Intl.ListFormat("en-GB").format(shown);
}

export const removeDigests = (text) => text.replaceAll(/@sha256:[0-9a-f]+/g, "");

/** Return labels or attributes as sorted text, such as "disk=ssd, zone=a". */
export const pairs = (values) =>
  Object.entries(values)
    .map((pair) => pair.join("="))
    .sort()
    .join(", ");

/** Return the text as a sentence, with exactly one full stop at its end. */
export const sentence = (text) => `${text.trim().replace(/\.$/, "")}.`;

/** Return true if the text contains every word of the filter, in any case. */
export function matches(text, filter) {
  const lower = text.toLowerCase();
  return filter
    .toLowerCase()
    .split(" ")
    .every((word) => lower.includes(word));
}
