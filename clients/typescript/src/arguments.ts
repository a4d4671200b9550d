// The checks of a client's arguments, so that a mistake is named at once instead of failing a later call.
//
// No error shows a value, which may be a secret. Whatever JavaScript converts to a usable value is accepted.

import type { ClientOptions } from "./options.js";

const EXAMPLE = '"http://127.0.0.1:8081"';

/** Returns the addresses in a string with commas, or in an array. */
export function addresses(servers: unknown): string[] {
  const list: unknown = typeof servers === "string" ? servers.split(",") : servers;
  if (!Array.isArray(list)) {
    const isOptions = kindOf(servers) === "Object";
    const remedy = isOptions ? `; options come second, as in new Client(${EXAMPLE}, { timeout: 5 })` : "";
    throw wrongType("servers", `a URL such as ${EXAMPLE}, or an array of them`, servers, remedy);
  }
  if (!list.length) throw new TypeError("no servers; give at least one URL, such as http://127.0.0.1:8081");
  return list.map((address: unknown, at) => {
    if (typeof address !== "string") throw wrongType(`servers[${at}]`, `a string such as ${EXAMPLE}`, address);
    return address;
  });
}

export function checkOptions(options: ClientOptions): void {
  if (options === null) throw wrongType("options", "an object", options);
  const { user, password, token, timeout, fetch }: Partial<Record<keyof ClientOptions, unknown>> = options;
  for (const [name, value] of Object.entries(user ? { user, password } : {}))
    if (/^\[object \w+]$/.test(String(value)) || typeof value === "function") throw wrongType(name, "a string", value);
  if (typeof (token ?? "") !== "string") throw wrongType("token", "a string", token);
  if (fetch !== undefined && fetch !== null && typeof fetch !== "function")
    throw wrongType("fetch", "a function", fetch);
  if (!(Number(timeout ?? 1) > 0)) throw new TypeError("timeout must be a number of seconds above 0");
}

function wrongType(name: string, expected: string, value: unknown, remedy = ""): TypeError {
  return new TypeError(`${name} must be ${expected}, not ${kindOf(value)}${remedy}`);
}

/** Returns the type of a primitive, or the class of an object. */
function kindOf(value: unknown): string {
  if (value === null) return "null";
  return typeof value === "object" ? Object.prototype.toString.call(value).slice("[object ".length, -1) : typeof value;
}
