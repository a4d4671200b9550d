/** Calls `listener` when `signal` is aborted, or now if it has been. Returns the function that unsubscribes. */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (signal?.aborted) listener();
  signal?.addEventListener("abort", listener);
  return () => signal?.removeEventListener("abort", listener);
}

/** A timer fires at once if its delay exceeds 32 bits. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** Waits for a time, or until `signal` is aborted. */
export async function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  let unsubscribe: (() => void) | undefined;
  await new Promise<void>((resolve) => {
    timer = setTimeout(resolve, Math.max(0, Math.min(ms, MAX_TIMER_MS)));
    unsubscribe = onAbort(signal, resolve);
  });
  clearTimeout(timer);
  unsubscribe?.();
}

export const backoffMs = (failures: number, initialMs = 50): number =>
  Math.min(1000, initialMs * 2 ** failures) * (0.5 + Math.random() / 2);
