// Watches that resume without a gap or a duplicate.

import { now } from "./clock.js";
import { AccessDenied, Unavailable, fromResponse } from "./errors.js";
import { type Change, parse, toChange } from "./model.js";
import type { Reply, Transport } from "./transport.js";
import { backoffMs, onAbort, sleep } from "./waiting.js";

/** The server sends a heartbeat every 15 s. */
const IDLE_TIMEOUT_MS = 40_000;
/** After a node has reported an outage, a load balancer may refuse the watch, or pass it to nodes that hang. */
const OUTAGE_TIMEOUT_MS = 120_000;

export const CLUSTER_ID = "X-Conure-Cluster-Id";

/** The changes of a key or prefix. The iteration ends only with an error, or when it is closed, as `break` does. */
export interface Watch extends AsyncGenerator<Change, void> {
  /** The first revision that has not been fully delivered. A new watch resumes with it as `fromRevision`. */
  readonly position: bigint | undefined;
  /** Waits until the watch has a position. It delivers every write that is made afterwards. */
  ready(): Promise<void>;
  /** Ends the iteration, also while it waits. */
  close(): void;
}

interface Cursor {
  target: string;
  position?: bigint;
}

/** @internal */
export function openWatch(transport: Transport, cursor: Cursor, signal?: AbortSignal): Watch {
  let opening: Promise<unknown> | undefined;
  const watch = closable(signal, (ended) => {
    const steps = follow(transport, cursor, ended);
    // The first block of a stream is its position.
    if (cursor.position === undefined) transport.delayWrites((opening = steps.next()));
    return (async function* () {
      await opening;
      for await (const change of steps) if (change) yield change;
    })();
  });
  Object.defineProperty(watch, "position", { get: () => cursor.position });
  return Object.assign(watch, { ready: async () => void (await opening) }) as Watch;
}

/** Returns a generator that can be ended while it waits. A plain one would queue `return` behind `next`. @internal */
export function closable<T>(
  signal: AbortSignal | undefined,
  open: (ended: AbortSignal) => AsyncGenerator<T, void>,
): AsyncGenerator<T, void> & { close(): void } {
  const controller = new AbortController();
  const unsubscribe = onAbort([signal], () => controller.abort(signal?.reason));
  let isClosed = false;
  const close = () => {
    isClosed = true;
    unsubscribe();
    controller.abort();
  };
  const source = open(controller.signal);
  const items = (async function* () {
    try {
      yield* source;
    } catch (error) {
      if (!isClosed) throw error;
    } finally {
      close();
    }
  })();
  const finish = items.return.bind(items);
  return Object.assign(items, {
    close,
    return(value: void | PromiseLike<void>) {
      close();
      return finish(value);
    },
  });
}

/** Yields each change, and nothing whenever the server only reports the position. */
async function* follow(
  transport: Transport,
  cursor: Cursor,
  signal: AbortSignal,
): AsyncGenerator<Change | undefined, void> {
  // A watch resumes at the start of a revision, so the events that were delivered since `lastId` arrive again.
  let [lastId, clusterId, delivered, failures] = ["", "", 0, 0];
  for (let { deadline } = transport; ;) {
    const headers = {
      Accept: "text/event-stream",
      ...(lastId && { "Last-Event-ID": lastId }),
      ...(clusterId && { [CLUSTER_ID]: clusterId }),
    };
    const reply = await transport.send({ target: cursor.target, signal, deadline, isStream: true, headers });
    clusterId = reply.response.headers.get(CLUSTER_ID) ?? clusterId;
    const opened = now();
    let [received, isLive, { timeoutMs }] = [0, false, transport];
    for await (const { event, data, id } of blocks(transport, reply, deadline, signal)) {
      transport.throwIfEnded(signal);
      isLive = true;
      if (event === "error") {
        if (data.includes('"outage":true')) timeoutMs = Math.max(timeoutMs, OUTAGE_TIMEOUT_MS);
        const error = fromResponse(reply.server, 500, data);
        // The next request logs in again, or reports a lasting cause.
        if ([Unavailable, AccessDenied].some((Class) => error instanceof Class)) break;
        throw error;
      }
      const change = data && ++received > delivered ? toChange(parse(data), event) : undefined;
      if (change) delivered++;
      if (id && id !== lastId) {
        [lastId, delivered, received] = [id, 0, 0];
        cursor.position = BigInt(id.replace(/.*\./, "")) + 1n;
      }
      yield change;
    }
    transport.throwIfEnded(signal);
    // The position of a KVS node names that node, and is valid only there.
    if (clusterId || !lastId.includes(".")) transport.leave(reply.server);
    failures = now() - opened < 1000 ? failures + 1 : 0;
    const pauseMs = backoffMs(failures);
    if (isLive) deadline = now() + pauseMs + timeoutMs;
    else if (now() + pauseMs >= deadline)
      throw new Unavailable(`${reply.server}: the watch sent no data; does a proxy buffer it?`, "unreachable");
    await sleep(pauseMs, [signal, transport.closed]);
  }
}

/** Parses server-sent events until the stream ends, breaks or falls silent. The first must arrive by `deadline`. @internal */
export async function* blocks(
  transport: Transport,
  { server, response, close: abort }: Reply,
  deadline: number,
  signal: AbortSignal,
): AsyncGenerator<Record<string, string>> {
  const reader = response.body?.getReader();
  const close = () => {
    void reader?.cancel().catch(() => {});
    abort();
  };
  const [unsubscribe, decoder] = [onAbort([signal, transport.closed], close), new TextDecoder()];
  // A generator that is closed between two reads is never resumed.
  signal.addEventListener("abort", unsubscribe);
  let partialLine = "";
  let block: Record<string, string> = {};
  try {
    for (;;) {
      const stop = transport.supervise(
        server,
        "stream",
        Math.max(1, Math.min(IDLE_TIMEOUT_MS, deadline - now())),
        close,
      );
      const chunk = await reader?.read().catch(() => undefined);
      stop();
      if (!chunk?.value) return;
      const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
      lines[0] = partialLine + lines[0];
      partialLine = lines.pop() ?? "";
      for (const line of lines) {
        const colon = line.indexOf(": ");
        if (line) block[line.slice(0, colon)] = line.slice(colon + 2);
        else {
          deadline = Infinity;
          yield block;
          block = {};
        }
      }
    }
  } finally {
    signal.removeEventListener("abort", unsubscribe);
    unsubscribe();
    close();
  }
}
