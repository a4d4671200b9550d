// The limits on connections.

import { now } from "./clock.js";
import { type Signals, sleep } from "./waiting.js";

export const IS_BROWSER = !("process" in globalThis) && ("document" in globalThis || "importScripts" in globalThis);

/** A browser opens six HTTP/1.1 connections to a server, and queues all other requests. One must stay free for calls. */
const MAX_BROWSER_STREAMS = 5;

export const BROWSER_LIMIT =
  "a browser opens only six connections to a server, for all its tabs, and each watch or wait for a lock takes one; " +
  "watch a common prefix, or use a proxy with HTTP/2";

/** Over TLS, a proxy may offer HTTP/2, which has no such limit. */
const isLimited = (server: string): boolean => IS_BROWSER && /^http:/i.test(server);

/** The open streams of this page, by origin. */
const streams = new Map<string, Set<object>>();

function streamsOf(server: string): Set<object> {
  const { origin } = new URL(server);
  const open = streams.get(origin) ?? new Set();
  streams.set(origin, open);
  return open;
}

export const hasRoomForStream = (server: string): boolean =>
  !isLimited(server) || streamsOf(server).size < MAX_BROWSER_STREAMS;

/** Counts a stream until `signal` is aborted. */
export function countStream(server: string, signal: AbortSignal): void {
  if (!isLimited(server)) return;
  streamsOf(server).add(signal);
  signal.addEventListener("abort", () => streamsOf(server).delete(signal));
}

export type Lanes = Record<"ordinary" | "keepalive" | "release", Lane>;

/** Each lane has connections of its own, so a burst of calls cannot delay a keep-alive. */
export const createLanes = (servers: string[]): Lanes => ({
  ordinary: new Lane(servers.some(isLimited) ? 4 : 64),
  keepalive: new Lane(16),
  release: new Lane(16),
});

/** A semaphore that serves calls in order of arrival. */
class Lane {
  readonly #waiting = new Set<() => void>();
  #free: number;

  constructor(width: number) {
    this.#free = width;
  }

  /** Returns false if the deadline or a signal comes first. */
  async enter(deadline: number, signals: Signals): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return true;
    }
    let admit = () => {};
    const turn = new Promise<void>((resolve) => this.#waiting.add((admit = resolve)));
    await sleep(deadline - now(), signals, turn);
    return !this.#waiting.delete(admit);
  }

  leave(): void {
    const [admit] = this.#waiting;
    if (this.#waiting.delete(admit)) admit();
    else this.#free++;
  }
}
