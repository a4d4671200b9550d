// The clock and the timers as they were when this module was loaded. A test that fakes them does not stop the server's.

/** Returns a monotonic time in milliseconds. */
export const now: () => number = performance.now.bind(performance);

export const startTimer: (run: () => void, ms: number) => number = setTimeout.bind(globalThis);
export const stopTimer: (timer?: number) => void = clearTimeout.bind(globalThis);
