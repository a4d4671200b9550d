// Numbers, sizes and times for display.

const integers = new Intl.NumberFormat("en");
const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const calendar = new Intl.DateTimeFormat("en", { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

/** @param {number} value */
export const number = (value) => integers.format(value);

/** @param {number} value */
export const approximate = (value) => rounded.format(value);

/** @param {number} unixMs */
export const time = (unixMs) => clock.format(unixMs);

/** @param {number} unixMs */
export const dateAndTime = (unixMs) => calendar.format(unixMs);

/** @param {number} value @param {string} noun */
export const count = (value, noun, plural = `${noun}s`) => `${number(value)} ${value === 1 ? noun : plural}`;

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return power ? `${approximate(bytes / 1024 ** power)} ${"KMGT"[power - 1]}iB` : count(bytes, "byte");
}

/** @param {number} seconds */
export const latency = (seconds) => (seconds < 1 ? `${approximate(seconds * 1000)} ms` : `${approximate(seconds)} s`);

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Math.round(seconds / 3600)} h` : count(Math.round(seconds / 86400), "day");
}

/** Turns a message of the server into a sentence. @param {string} text */
export const sentence = (text) => text.replace(/^[a-z](?=[a-z]* )/, (it) => it.toUpperCase()).replace(/\.?$/, ".");
