// The real clock and timers. A test that fakes them does not stop the server's.

/** Returns a getter for a function of a global. It keeps the first real one, from now on, and yields fakes only until then. */
function real<Global extends object, F>(read: () => Global, bind: (global: Global) => F): () => F {
  let kept: F | undefined;
  const get = (): F => {
    if (kept) return kept;
    const global = read();
    // Jest, Vitest and Sinon mark their fakes in one of these ways.
    return "clock" in global || "_isMockFunction" in global ? bind(global) : (kept = bind(global));
  };
  get();
  return get;
}

const clock = real(
  () => performance,
  (it) => it.now.bind(it),
);
const start = real(
  () => setTimeout,
  (it) => it.bind(globalThis),
);
const stop = real(
  () => clearTimeout,
  (it) => it.bind(globalThis),
);

/** Returns a monotonic time in milliseconds. */
export const now = (): number => clock()();

export const startTimer = (run: () => void, ms: number): number => start()(run, ms);
export const stopTimer = (timer?: number): void => stop()(timer);
