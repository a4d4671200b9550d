// Timers that pause while the tab is hidden, and end with their view.

/** @param {number} ms */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export async function untilVisible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

/** Repeats `work` with a pause in between. @param {number} ms @param {AbortSignal} signal @param {() => unknown} work */
export async function every(ms, signal, work) {
  while (!signal.aborted) {
    await work();
    await sleep(ms);
    await untilVisible();
  }
}

/** Returns a function that aborts the signal it last returned, and returns a new one. @param {AbortSignal} [parent] */
export function scopes(parent) {
  let current = new AbortController();
  parent?.addEventListener("abort", () => current.abort());
  return () => {
    current.abort();
    if (!parent?.aborted) current = new AbortController();
    return current.signal;
  };
}
