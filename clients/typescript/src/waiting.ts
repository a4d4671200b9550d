import { startTimer, stopTimer } from "./clock.js";

export type Signals = readonly (AbortSignal | undefined)[];

/** One event listener serves all calls that share a signal. Node.js warns of more than ten, and searches them linearly. */
const listeners = new WeakMap<AbortSignal, Set<() => void>>();

function listenersOf(signal: AbortSignal): Set<() => void> {
  const known = listeners.get(signal);
  if (known) return known;
  const all = new Set<() => void>();
  signal.addEventListener("abort", () => all.forEach((it) => it()), { once: true });
  listeners.set(signal, all);
  return all;
}

/** Calls `listener` when one of `signals` is aborted, or now if it has been. Returns the function that unsubscribes. */
export function onAbort(signals: Signals, listener: () => void): () => void {
  if (signals.some((it) => it?.aborted)) listener();
  for (const signal of signals) if (signal) listenersOf(signal).add(listener);
  return () => signals.forEach((signal) => signal && listenersOf(signal).delete(listener));
}

/** A timer fires at once if its delay exceeds 32 bits. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** Waits for a time, or until one of `signals` is aborted, or until `work` has settled. */
export async function sleep(ms: number, signals: Signals, work?: Promise<unknown>): Promise<void> {
  let timer: number | undefined;
  let unsubscribe: (() => void) | undefined;
  await new Promise<void>((resolve) => {
    const wake = () => resolve();
    timer = startTimer(wake, Math.max(0, Math.min(ms, MAX_TIMER_MS)));
    unsubscribe = onAbort(signals, wake);
    work?.then(wake, wake);
  });
  stopTimer(timer);
  unsubscribe?.();
}

export const backoffMs = (failures: number, initialMs = 50): number =>
  Math.min(1000, initialMs * 2 ** failures) * (0.5 + Math.random() / 2);
