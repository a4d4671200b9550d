// Watches that resume without a gap or a duplicate.

import { AccessDenied, Unavailable, aborted, fromResponse } from "./errors.js";
import { type Change, parse, toChange } from "./model.js";
import type { Reply, Transport } from "./transport.js";
import { backoffMs, onAbort, sleep } from "./waiting.js";

/** The server sends a heartbeat every 15 s. */
const IDLE_TIMEOUT_MS = 40_000;

export async function* follow(
  transport: Transport,
  target: string,
  signal?: AbortSignal,
): AsyncGenerator<Change, void> {
  // A watch resumes at the start of a revision, so the events that were delivered since `position` arrive again.
  let [position, delivered, failures] = ["", 0, 0];
  for (;;) {
    const reply = await transport.send({
      target,
      signal,
      isStream: true,
      headers: position ? { "Last-Event-ID": position } : {},
    });
    const opened = performance.now();
    let received = 0;
    for await (const { event, data, id } of blocks(transport, reply, signal)) {
      if (signal?.aborted) break;
      if (event === "error") {
        const error = fromResponse(reply.server, 500, data);
        // The next request logs in again, or reports a lasting cause.
        if ([Unavailable, AccessDenied].some((Class) => error instanceof Class)) break;
        throw error;
      }
      if (data && ++received > delivered) {
        delivered++;
        yield toChange(parse(data), event);
      }
      if (id && id !== position) [position, delivered, received] = [id, 0, 0];
    }
    if (signal?.aborted) throw aborted(signal);
    // The position of a KVS node names that node, and is valid only there.
    if (!position.includes(".")) transport.leave(reply.server);
    failures = performance.now() - opened < 1000 ? failures + 1 : 0;
    await sleep(backoffMs(failures), signal);
  }
}

/** Parses server-sent events until the stream ends, breaks or falls silent. */
async function* blocks(
  transport: Transport,
  { server, response }: Reply,
  signal?: AbortSignal,
): AsyncGenerator<Record<string, string>> {
  const reader = response.body?.getReader();
  const close = () => void reader?.cancel().catch(() => {});
  const [unsubscribe, decoder] = [onAbort(signal, close), new TextDecoder()];
  let partialLine = "";
  let block: Record<string, string> = {};
  try {
    for (;;) {
      const stop = transport.supervise(server, "stream", IDLE_TIMEOUT_MS, close);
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
          yield block;
          block = {};
        }
      }
    }
  } finally {
    unsubscribe();
    close();
  }
}
