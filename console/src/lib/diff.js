// A line diff by longest common subsequence.

/** @typedef {[left: number | null, right: number | null]} Row the indexes of two lines that are shown side by side */

/** Beyond this size of the table, the differing lines are paired in order. */
const MAX_CELLS = 4_000_000;

/** Returns the lengths of the common prefix and suffix. @param {ArrayLike<string>} a @param {ArrayLike<string>} b */
export function commonEnds(a, b) {
  const shorter = Math.min(a.length, b.length);
  let [head, tail] = [0, 0];
  while (head < shorter && a[head] === b[head]) head++;
  while (head + tail < shorter && a[a.length - 1 - tail] === b[b.length - 1 - tail]) tail++;
  return [head, tail];
}

/** Aligns two lists of lines. @param {string[]} a @param {string[]} b */
export function align(a, b) {
  const [head, tail] = commonEnds(a, b);
  /** @type {Row[]} */
  const rows = [];
  let [i, j] = [0, 0];
  const pairUpTo = (/** @type {number} */ x, /** @type {number} */ y) => {
    while (i < x || j < y) rows.push([i < x ? i++ : null, j < y ? j++ : null]);
  };
  for (const [x, y] of matches(a.slice(head, a.length - tail), b.slice(head, b.length - tail)))
    pairUpTo(head + x, head + y);
  pairUpTo(a.length - tail, b.length - tail);
  pairUpTo(a.length, b.length);
  return rows;
}

/** @param {string[]} a @param {string[]} b */
function* matches(a, b) {
  if (a.length * b.length > MAX_CELLS) return;
  const width = b.length + 1;
  const lengths = new Uint16Array((a.length + 1) * width);
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      const at = i * width + j;
      lengths[at] = a[i] === b[j] ? lengths[at + width + 1] + 1 : Math.max(lengths[at + width], lengths[at + 1]);
    }
  }
  for (let i = 0, j = 0; i < a.length && j < b.length;) {
    if (a[i] === b[j]) yield [i++, j++];
    else if (lengths[(i + 1) * width + j] >= lengths[i * width + j + 1]) i++;
    else j++;
  }
}
