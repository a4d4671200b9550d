// The time of a name lookup, which `fetch` does not tell apart from the time of the server.

import { now } from "./clock.js";

interface Dns {
  lookup(host: string, done: () => void): void;
}

/** Looks up the host of `url`, and returns the milliseconds that this took. A browser cannot, but caches its answers. */
export async function timeLookup(url: string): Promise<number> {
  const { process } = globalThis as { process?: { getBuiltinModule?: (name: string) => Dns | undefined } };
  const [dns, host, started] = [process?.getBuiltinModule?.("node:dns"), new URL(url).hostname, now()];
  if (!dns || /^[\d.]+$|^\[/.test(host)) return 0;
  await new Promise<void>((resolve) => dns.lookup(host, () => resolve()));
  return Math.ceil(now() - started);
}
