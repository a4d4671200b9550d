// A live copy of a prefix: its connection, and the waits for it.

import { now } from "./clock.js";
import { AccessDenied, ConureError, Unavailable, fromResponse, hasCode } from "./errors.js";
import { type Data, type Item, type Options, target, toByteString, toBytes } from "./model.js";
import { type MirrorOptions, NAMES, checked } from "./options.js";
import { LOADING, Replica, type Snapshot } from "./replica.js";
import type { Transport } from "./transport.js";
import { backoffMs, onAbort, sleep } from "./waiting.js";
import { CLUSTER_ID, blocks, closable } from "./watch.js";

/** The server sends a heartbeat every second. */
const MAX_SILENCE_MS = 5000;
const LASTING_RETRY_MS = 5000;

/** A local copy of the keys with a prefix. During an outage, and after `close`, it shows its last state. */
export class Mirror {
  readonly #transport: Transport;
  readonly #replica: Replica;
  readonly #closing = new AbortController();
  readonly #waiters = new Set<() => void>();
  #clusterId = "";
  /** The time of the last message, while the stream is in sync. */
  #confirmedAt = -Infinity;
  #error: ConureError | null = null;
  /** An error with which `fetch` has refused the first load. A framework needs to get it back unchanged. */
  #refusal?: unknown;

  /** @internal */
  constructor(transport: Transport, { maxBytes = 64 * 2 ** 20 }: MirrorOptions) {
    [this.#transport, this.#replica] = [transport, new Replica(maxBytes)];
  }

  /** @internal */
  async load(prefix: Data, signal?: AbortSignal): Promise<this> {
    void this.#run(target("/watch", { prefix: toBytes(prefix), initial: true }));
    await this.#wait(() => this.#replica.generation > 0, signal).catch((error) => {
      this.close();
      throw error;
    });
    return this;
  }

  /** Reads a key locally. Reads without an `await` between them see one revision. */
  get(key: Data): Item | null {
    return this.#replica.items.get(toByteString(key)) ?? null;
  }

  snapshot(): Snapshot {
    return this.#replica.snapshot();
  }

  get revision(): bigint {
    return this.#replica.revision;
  }

  /** Whether the mirror has caught up, and has heard from its server in the last 5 s. */
  get isCurrent(): boolean {
    return !this.#closing.signal.aborted && now() - this.#confirmedAt < MAX_SILENCE_MS;
  }

  /** The last failure since the mirror was current. */
  get error(): ConureError | null {
    return this.#error;
  }

  /** Waits until the mirror includes a revision. Throws `Unavailable` after the client's timeout. */
  async waitFor(revision: bigint, options: Options = {}): Promise<void> {
    const { signal } = checked("waitFor", options, NAMES.common);
    await this.#wait(() => this.revision >= revision, signal, this.#transport.deadline);
    if (!(this.revision >= revision))
      throw new Unavailable(
        `the mirror is at revision ${this.revision}, and has not reached ${revision} in time`,
        "unreachable",
      );
  }

  /** Yields the current state, and again after each change until `close`. A slow reader skips states. */
  changes(options: Options = {}): AsyncGenerator<Snapshot, void> {
    const { signal } = checked("changes", options, NAMES.common);
    return closable(signal, (ended) => this.#states(ended));
  }

  close(): void {
    this.#closing.abort();
  }

  async *#states(signal: AbortSignal): AsyncGenerator<Snapshot, void> {
    for (let seen = 0; ;) {
      this.#transport.throwIfEnded(signal);
      await this.#wait(() => this.#closing.signal.aborted || this.#replica.generation > seen, signal);
      if (this.#closing.signal.aborted) return;
      seen = this.#replica.generation;
      yield this.snapshot();
    }
  }

  async #wait(isReached: () => boolean, signal?: AbortSignal, deadline = Infinity): Promise<void> {
    while (!isReached() && now() < deadline) {
      this.#transport.throwIfEnded(signal);
      if (this.#closing.signal.aborted) throw new ConureError("the mirror is closed", "closed");
      if (this.#error && (!this.#replica.generation || isLasting(this.#error))) throw this.#refusal ?? this.#error;
      let wake = () => {};
      const updated = new Promise<void>((resolve) => this.#waiters.add((wake = resolve)));
      await sleep(deadline - now(), [signal, this.#closing.signal], updated);
      this.#waiters.delete(wake);
    }
  }

  async #run(resource: string): Promise<void> {
    const [{ signal }, { deadline }] = [this.#closing, this.#transport];
    const unsubscribe = onAbort([this.#transport.closed], () => this.close());
    for (let failures = 0; !signal.aborted; failures++) {
      const opened = now();
      try {
        await this.#follow(resource, signal);
        if (!this.#replica.generation && now() > deadline)
          throw new Unavailable(
            "the watch keeps ending before the keys are loaded; does a proxy buffer it?",
            "unreachable",
          );
      } catch (error) {
        // Another server may accept the watch, as during an upgrade.
        if (!signal.aborted) this.#transport.leave();
        this.#error =
          error instanceof ConureError
            ? error
            : new ConureError(`the watch sent invalid data: ${error}`, "bad_response");
      }
      this.#confirmedAt = -Infinity;
      this.#replica.discardPending();
      this.#waiters.forEach((wake) => wake());
      if (now() - opened > 1000) failures = 0;
      await sleep(isLasting(this.#error) ? LASTING_RETRY_MS : backoffMs(failures), [signal]);
    }
    unsubscribe();
  }

  /** Applies the events of one connection. */
  async #follow(resource: string, signal: AbortSignal): Promise<void> {
    const [transport, replica, known, { deadline }] = [
      this.#transport,
      this.#replica,
      this.#clusterId,
      this.#transport,
    ];
    const headers = {
      Accept: "text/event-stream",
      ...(replica.position && { "Last-Event-ID": replica.position }),
      ...(known && { [CLUSTER_ID]: known }),
    };
    const reply = await transport
      .send({ target: resource, signal, deadline, isStream: true, headers })
      .catch((error) => {
        if (!replica.generation && !(error instanceof ConureError)) this.#refusal = error;
        throw error;
      });
    this.#clusterId = reply.response.headers.get(CLUSTER_ID) ?? known;
    // The position must not outlive its cluster, even if this connection delivers nothing.
    if (this.#clusterId !== known) replica.position = LOADING;
    for await (const block of blocks(transport, reply, deadline, signal)) {
      if (block.event === "error") {
        const error = fromResponse(reply.server, 500, block.data);
        // After a revocation, the next request logs in again or reports a lasting cause.
        if (replica.generation && !isLasting(error)) this.#error = error;
        break;
      }
      replica.accept(block);
      if (block.event === "synced" || this.#confirmedAt > -Infinity) [this.#confirmedAt, this.#error] = [now(), null];
      if (block.id) this.#waiters.forEach((wake) => wake());
    }
    // The position of a KVS node names that node, and is valid only there.
    if (!signal.aborted && (this.#clusterId || !replica.position.includes("."))) transport.leave(reply.server);
  }
}

const isLasting = (error: unknown): boolean => error instanceof AccessDenied || hasCode(error, "mirror_too_large");
