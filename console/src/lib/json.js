// JSON as text. Values are never parsed and printed again, which would round large numbers and drop duplicate fields.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;

/** Keeps the output linear in the input. */
const MAX_DEPTH = 20;

/** Returns the syntax error, or "" for valid JSON. @param {string} text */
export function jsonError(text) {
  try {
    JSON.parse(text.replace(/^\ufeff/, ""));
    return "";
  } catch (error) {
    return /** @type {SyntaxError} */ (error).message;
  }
}

/** Returns whether `text` is a JSON object or array. @param {string} text */
export const isJsonDocument = (text) => /^\s*[{[]/.test(text) && !jsonError(text);

/** Indents valid JSON, changing only its whitespace. @param {string} text */
export function formatJson(text) {
  let [output, depth] = ["", 0];
  const newline = (/** @type {number} */ step) => `\n${"  ".repeat(Math.min((depth += step), MAX_DEPTH))}`;
  for (const token of text.match(TOKEN) ?? []) {
    if (token === "{" || token === "[") output += token + newline(1);
    else if (token === "}" || token === "]") output += newline(-1) + token;
    else if (token === ",") output += token + newline(0);
    else output += token === ":" ? ": " : token;
  }
  return output;
}
