// Failover, exactly-once retries and login.

import { addresses, checkOptions } from "./arguments.js";
import { now, startTimer, stopTimer } from "./clock.js";
import { BROWSER_LIMIT, IS_BROWSER, type Lanes, countStream, createLanes, hasRoomForStream } from "./connections.js";
import {
  type Applied,
  ConditionFailed,
  ConureError,
  Unavailable,
  aborted,
  fromNetwork,
  fromResponse,
  hasCode,
  isNetworkFailure,
} from "./errors.js";
import { type Data, base64 } from "./model.js";
import { timeLookup } from "./names.js";
import type { ClientOptions } from "./options.js";
import { type Signals, backoffMs, onAbort, sleep } from "./waiting.js";

export interface Call {
  signal?: AbortSignal;
  deadline?: number;
  lane?: keyof Lanes;
  method?: string;
  target: string;
  body?: Data;
  headers?: Record<string, string>;
  isStream?: boolean;
  attemptMs?: number;
  /** The outcome of the attempts so far. */
  applied?: Applied;
}

export interface Reply {
  server: string;
  response: Response;
  text: string;
  /** Ends a stream. */
  close: () => void;
}

/** Longer than a node takes to refuse a write for lack of a quorum. */
const ATTEMPT_MS = 7000;
/** A body above this length may take long on a slow link. */
const LARGE_BODY_LENGTH = 65536;
const PROBE_INTERVAL_MS = 1000;
const STREAM_PROBE_INTERVAL_MS = 3000;
const PROBE_TIMEOUT_MS = 1500;
/** The longest time for which a watch delays writes. A server may refuse watches and still accept writes. */
const MAX_OPENING_WAIT_MS = 5000;

type Health = "ready" | "not ready" | "silent";

interface Probe {
  at: number;
  isLookingUp: boolean;
  health: Promise<Health>;
}

export class Transport {
  readonly #servers: string[];
  readonly #options: ClientOptions;
  readonly #fetch: NonNullable<ClientOptions["fetch"]>;
  readonly #sessions: { id: string; sequence: number }[] = [];
  readonly #probes = new Map<string, Probe>();
  readonly #lanes: Lanes;
  readonly #openings = new Set<Promise<void>>();
  readonly #closing = new AbortController();
  readonly closed: AbortSignal = this.#closing.signal;
  #current: string;
  #token?: string;
  #login?: Promise<void>;

  constructor(servers: string | readonly string[], options: ClientOptions) {
    checkOptions(options);
    this.#servers = [...new Set(addresses(servers).map((address, at) => baseUrl(address, at, options)))];
    this.#current = this.#servers[0];
    this.#options = options;
    this.#lanes = createLanes(this.#servers);
    this.#token = options.token?.trim();
    if (/[^ -~]/.test(this.#token ?? ""))
      throw new TypeError("the token has characters other than printable ASCII; copy it again");
    this.#fetch = (url, init) => (options.fetch ?? fetch)(url, init);
  }

  get timeoutMs(): number {
    return 1000 * (this.#options.timeout ?? 15);
  }

  /** The deadline of an operation that starts now. */
  get deadline(): number {
    return now() + this.timeoutMs;
  }

  /** Sends a write under an idempotency key. A session has one write in flight, so each write borrows one. */
  async write(call: Call): Promise<Reply> {
    const deadline = call.deadline ?? this.deadline;
    if (this.#openings.size) await sleep(deadline - now(), this.#signals(call), Promise.all(this.#openings));
    return this.#inLane(call, deadline, async () => {
      const session = this.#sessions.pop() ?? { id: crypto.getRandomValues(new Uint32Array(4)).join("-"), sequence: 0 };
      (call.headers ??= {})["Idempotency-Key"] = `${session.id}:${++session.sequence}`;
      try {
        return await this.#authenticated(call, deadline);
      } finally {
        this.#sessions.push(session);
      }
    });
  }

  send(call: Call): Promise<Reply> {
    const deadline = call.deadline ?? this.deadline;
    const send = () => this.#authenticated(call, deadline);
    return call.isStream ? send() : this.#inLane(call, deadline, send);
  }

  /** Delays the writes that start from now on until a watch has its start position. */
  delayWrites(opening: Promise<unknown>): void {
    const wait = sleep(Math.min(MAX_OPENING_WAIT_MS, this.timeoutMs / 2), [], opening);
    this.#openings.add(wait);
    void wait.then(() => this.#openings.delete(wait));
  }

  close(): void {
    this.#closing.abort();
  }

  throwIfEnded(signal?: AbortSignal): void {
    if (this.closed.aborted) throw new ConureError("the client is closed", "closed");
    if (signal?.aborted) throw aborted(signal);
  }

  /** A release outlives the client, or others would wait for the lease to expire. */
  #signals({ signal, lane }: Call): Signals {
    return lane === "release" ? [] : [signal, this.closed];
  }

  #check({ signal, lane }: Call): void {
    if (lane !== "release") this.throwIfEnded(signal);
  }

  async #inLane(call: Call, deadline: number, send: () => Promise<Reply>): Promise<Reply> {
    const lane = this.#lanes[call.lane ?? "ordinary"];
    const isAdmitted = await lane.enter(deadline, this.#signals(call));
    try {
      this.#check(call);
      if (isAdmitted && now() < deadline) return await send();
      throw new Unavailable(
        "timed out before a connection was free; make fewer calls at once, or raise the timeout",
        "unreachable",
      );
    } finally {
      if (isAdmitted) lane.leave();
    }
  }

  async #authenticated(call: Call, deadline: number): Promise<Reply> {
    const headers = (call.headers ??= {});
    let token = this.#token;
    for (let logsIn = Boolean(this.#options.user) && token === undefined; ; logsIn = true) {
      try {
        if (logsIn && token === this.#token) await this.#awaitLogin(deadline, call.signal);
        if ((token = this.#token)) headers.Authorization = `Bearer ${token}`;
        return await this.#retry(call, deadline);
      } catch (error) {
        if (!logsIn && this.#options.user && hasCode(error, "unauthorized")) continue;
        // A failed condition is certain: had an earlier attempt been applied, the server would have returned that result.
        if (!(error instanceof ConureError) || error instanceof ConditionFailed) throw error;
        error.applied = ("Idempotency-Key" in headers && call.applied) || "no";
        if (error.applied !== "no")
          error.message += `; the write ${error.applied === "yes" ? "was" : "may have been"} applied`;
        throw error;
      }
    }
  }

  /** Returns the next server, and makes later calls begin there. */
  leave(server: string = this.#current): string {
    const next = this.#servers[(this.#servers.indexOf(server) + 1) % this.#servers.length];
    if (this.#current === server) this.#current = next;
    return next;
  }

  /**
   * Calls `giveUp` after `timeoutMs`, or earlier if the server is silent, until the returned function is called. A timeout
   * alone cannot tell a hung server from one that waits for an election or has no events, so `/readyz` is probed. A
   * stream also leaves a server that is not ready, because that may have stopped receiving changes.
   */
  supervise(server: string, wait: "request" | "stream", timeoutMs: number, giveUp: () => void): () => void {
    const probeIntervalMs = wait === "stream" ? STREAM_PROBE_INTERVAL_MS : PROBE_INTERVAL_MS;
    const end = now() + timeoutMs;
    let isActive = true;
    const check = (): void => {
      const leftMs = end - now();
      if (leftMs <= 0) return giveUp();
      timer = startTimer(check, Math.min(probeIntervalMs, leftMs));
      if (this.#servers.length === 1) return;
      void this.#probe(server).then((health) => {
        if (isActive && (health === "silent" || (health === "not ready" && wait === "stream"))) giveUp();
      });
    };
    let timer = startTimer(check, Math.min(probeIntervalMs, timeoutMs));
    return () => {
      isActive = false;
      stopTimer(timer);
    };
  }

  #probe(server: string): Promise<Health> {
    const last = this.#probes.get(server);
    if (last && (last.isLookingUp || now() - last.at < PROBE_INTERVAL_MS)) return last.health;
    // If the first of two name servers is down, a new connection needs 5 s before it reaches the server.
    const lookup = this.#options.fetch ? Promise.resolve(0) : timeLookup(server);
    const health = lookup.then((lookupMs) => {
      probe.isLookingUp = false;
      const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS + lookupMs);
      // A server that refuses connections may be completing its last requests.
      return this.#fetch(`${server}/readyz`, { signal })
        .then((response) => response.text().then((): Health => (response.status === 503 ? "not ready" : "ready")))
        .catch((): Health => (signal.aborted ? "silent" : "ready"));
    });
    const probe: Probe = { at: now(), isLookingUp: true, health };
    this.#probes.set(server, probe);
    return health;
  }

  /** Waits for the login that all calls share. Each gets its own error, because `applied` differs between them. */
  async #awaitLogin(deadline: number, signal?: AbortSignal): Promise<void> {
    const login = (this.#login ??= this.#logIn(this.deadline).finally(() => (this.#login = undefined)));
    let failure: unknown = new Unavailable("timed out waiting for the login", "unreachable");
    await sleep(
      deadline - now(),
      [signal],
      login.then(
        () => (failure = undefined),
        (error) => (failure = error),
      ),
    );
    this.throwIfEnded(signal);
    if (failure instanceof ConureError)
      throw new (failure.constructor as typeof ConureError)(failure.message, failure.code);
    if (failure) throw failure;
  }

  async #logIn(deadline: number): Promise<void> {
    const headers = { Authorization: `Basic ${base64(`${this.#options.user}:${this.#options.password ?? ""}`)}` };
    try {
      this.#token = JSON.parse((await this.#retry({ method: "POST", target: "/login", headers }, deadline)).text).token;
    } catch (error) {
      if (!hasCode(error, "bad_body", "not_found")) throw error;
      this.#token = ""; // The server has no users.
    }
  }

  async #retry(call: Call, deadline: number): Promise<Reply> {
    // A KVS node that has left its store refuses such a request, and the next server gets it.
    if (this.#servers.length > 1) (call.headers ??= {})["X-Conure-Require"] = "member";
    let [server, slowestRefusalMs] = [this.#current, 0];
    let refusal: ConureError | undefined;
    for (let failures = 1; ; failures++) {
      this.#check(call);
      const sent = now();
      const result = await this.#attempt(server, call, Math.max(1, deadline - sent));
      if (!(result instanceof ConureError)) return result;
      if (call.applied !== "yes" && result.applied !== "no") call.applied = result.applied;
      if (!(result instanceof Unavailable)) throw result;
      // Otherwise, calls with a short timeout would never get past a server that hangs.
      if (call.signal?.reason?.name === "TimeoutError") this.leave(server);
      this.#check(call);
      if (result.code !== "unreachable")
        [refusal, slowestRefusalMs] = [result, Math.max(slowestRefusalMs, now() - sent)];
      server = this.leave(server);
      const pauseMs = failures % this.#servers.length ? 0 : backoffMs(failures / this.#servers.length - 1);
      // An attempt that the deadline cuts off would turn "not applied" into "unknown".
      if (now() + pauseMs + 1.25 * slowestRefusalMs + 50 >= deadline) throw refusal ?? result;
      await sleep(pauseMs, this.#signals(call));
    }
  }

  async #attempt(server: string, call: Call, leftMs: number): Promise<Reply | ConureError> {
    if (call.isStream && !hasRoomForStream(server))
      return new (this.#servers.some(hasRoomForStream) ? Unavailable : ConureError)(
        `${server}: ${BROWSER_LIMIT}`,
        "too_many_connections",
      );
    const controller = new AbortController();
    if (call.isStream) countStream(server, controller.signal);
    const giveUp = () =>
      controller.abort(new Error(IS_BROWSER ? `no response; note that ${BROWSER_LIMIT}` : "no response"));
    // The limit leaves time for a second server. Only the deadline limits a large write, or a read, whose size is unknown.
    const isSmall = (call.method || call.isStream) && (call.body?.length ?? 0) <= LARGE_BODY_LENGTH;
    const attemptMs = call.attemptMs ?? (isSmall ? ATTEMPT_MS : leftMs);
    const [stop, unsubscribe] = [
      this.supervise(server, "request", Math.min(leftMs, attemptMs), giveUp),
      onAbort(this.#signals(call), giveUp),
    ];
    // The store below /eventual has the users of its cluster.
    const base = call.target === "/login" ? server.replace(/\/eventual$/, "") : server;
    let isSuccess = false;
    let response: Response | undefined;
    try {
      response = await this.#fetch(base + call.target, {
        method: call.method,
        headers: call.headers,
        body: call.body as BodyInit,
        redirect: "manual",
        // A framework may cache even a POST. A browser does not, and would repeat the preflight.
        cache: IS_BROWSER && call.method ? undefined : "no-store",
        signal: controller.signal,
        ...(IS_BROWSER && { priority: call.lane ? "high" : "low" }),
      });
      isSuccess = response.ok && response.headers.has("x-conure-served-by");
      const text = isSuccess && call.isStream ? "" : await response.text();
      return isSuccess ? { server, response, text, close: giveUp } : fromResponse(server, response.status, text);
    } catch (error) {
      // Once an attempt of a write may have been applied, the caller needs an error that says so.
      const isInDoubt = call.method && call.applied && call.applied !== "no";
      if (!response && !controller.signal.aborted && !isInDoubt && !isNetworkFailure(error)) {
        this.leave(server);
        throw error;
      }
      return Object.assign(fromNetwork(server, error), isSuccess && { applied: "yes" });
    } finally {
      stop();
      unsubscribe();
      if (call.isStream && !isSuccess) giveUp();
    }
  }
}

function baseUrl(address: string, position: number, options: ClientOptions): string {
  // These settings configure TLS, but have other uses too, so they cannot choose the scheme.
  const { process } = globalThis as { process?: { env?: Record<string, string> } };
  if (
    !address.includes("://") &&
    (options.user || options.token) &&
    (options.fetch || process?.env?.NODE_EXTRA_CA_CERTS)
  )
    throw new TypeError(
      "a server address has no scheme, so credentials might be sent in clear; write https:// or http://",
    );
  const url = (address.includes("://") ? "" : "http://") + address.trim();
  if (/^https?:\/\/[^@?#]+$/i.test(url) && URL.canParse(url)) return url.replace(/\/+$/, "");
  throw new TypeError(`invalid server address in servers[${position}]; give a URL such as http://node1:8081`);
}
