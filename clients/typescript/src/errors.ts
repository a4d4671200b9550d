import { Item, type Wire } from "./model.js";

export type Applied = "no" | "unknown" | "yes";

/** A failed call. */
export class ConureError extends Error {
  override name = this.constructor.name;

  constructor(
    message: string,
    /** The server's error code, or `unreachable`, `aborted`, `closed`, `bad_response`, `lease_lost`, `mirror_too_large` or `too_many_connections`. */
    readonly code: string,
    /** Whether any attempt of a write took effect. */
    public applied: Applied = "no",
    options?: { cause: unknown },
  ) {
    super(message, options);
  }
}

/** No server could serve the call before its timeout. */
export class Unavailable extends ConureError {}

/** The key is not as `ifRevision` or `ifAbsent` requires. */
export class ConditionFailed extends ConureError {}

/** An add would cross `min` or `max`. */
export class OutOfBounds extends ConditionFailed {
  /** The key of the counter. */
  readonly key: Uint8Array;
  readonly keyText: string;
  /** Its value. */
  readonly current: bigint;
  /** The seconds until it expires. */
  readonly ttl?: number;

  /** @internal */
  constructor(message: string, problem: Wire & { current_value: string; ttl_ms?: number }) {
    super(message, "out_of_bounds");
    ({ key: this.key, keyText: this.keyText } = new Item(problem));
    this.current = BigInt(problem.current_value);
    this.ttl = problem.ttl_ms === undefined ? undefined : problem.ttl_ms / 1000;
  }
}

/** The revision is no longer retained, or its store was replaced. Read the keys again, and continue from there. */
export class HistoryTrimmed extends ConureError {}

/** The credentials are missing or invalid, or lack a permission. */
export class AccessDenied extends ConureError {}

/** A lease has ended or may have, and with it any lock that it held. */
export class LeaseLost extends ConureError {}

const CLASSES: Record<string, typeof ConureError> = {
  condition_failed: ConditionFailed,
  revision_trimmed: HistoryTrimmed,
  unauthorized: AccessDenied,
  forbidden: AccessDenied,
  local_only: AccessDenied,
  lease_not_found: LeaseLost,
};

/** A browser reports a redirect as status 0. */
const TRANSIENT_STATUSES = [0, 307, 408, 429, 502, 503, 504];

export function hasCode(error: unknown, ...codes: string[]): error is ConureError {
  return error instanceof ConureError && codes.includes(error.code);
}

export function aborted(signal: AbortSignal): ConureError {
  return Object.assign(new ConureError("the call was aborted", "aborted", "no", { cause: signal.reason }), {
    name: "AbortError",
  });
}

/** Converts a problem document, or the response of a proxy or of another program. */
export function fromResponse(server: string, status: number, body: string): ConureError {
  const applied: Applied = status === 0 || (status >= 300 && status < 500) ? "no" : "unknown";
  let problem = {
    status,
    applied,
    code: "bad_response",
    detail: `status ${status} is not from ConureDB's HTTP API: ${JSON.stringify(summary(body))}`,
  };
  try {
    const document = JSON.parse(body);
    if (document.code && document.applied) problem = document;
    if (problem.code === "out_of_bounds") return new OutOfBounds(`${server}: ${problem.detail}`, document);
  } catch {
    // The body is not JSON.
  }
  if (problem.code === "method_not_allowed")
    problem.detail += "; this server may be older than the client, and need an upgrade";
  const Class = TRANSIENT_STATUSES.includes(problem.status) ? Unavailable : (CLASSES[problem.code] ?? ConureError);
  return new Class(`${server}: ${problem.detail}`, problem.code, problem.applied);
}

/** Returns the start of a text as one line, or of an HTML page its title or else its text. */
function summary(body: string): string {
  let text = body.slice(0, 4096).trim();
  if (text.startsWith("<")) text = /<title[^>]*>([^<]+)/i.exec(text)?.[1] ?? text.replace(/<[^>]*>?/g, " ");
  return text.replace(/\s+/g, " ").trim().slice(0, 200);
}

/** Ends the walk along a cycle of causes. */
const MAX_WRAPPERS = 8;

/**
 * Returns whether an error of `fetch` stands for a failure of the network. The standard has a `TypeError` for that. The other
 * forms are those of node-fetch, Bun and Cloudflare Workers. A wrapper of `fetch` may pass one on as a `cause`.
 * Next.js throws errors to control its rendering.
 */
export function isNetworkFailure(error: unknown, wrappers = 0): boolean {
  const { name, code, errno, retryable, cause } = (error ?? {}) as Record<string, unknown>;
  return (
    /^(Type|Fetch|Network|Abort|Timeout)Error$/.test(`${name}`) ||
    /^(E[A-Z]|UND_ERR_|Connection|FailedToOpenSocket)/.test(`${code}`) ||
    errno !== undefined ||
    retryable === true ||
    (cause !== undefined && wrappers < MAX_WRAPPERS && isNetworkFailure(cause, wrappers + 1))
  );
}

/** Converts a failure of `fetch`. Only Node.js tells whether the request was sent. */
export function fromNetwork(server: string, error: unknown): ConureError {
  const {
    message,
    code = "",
    syscall,
  } = ((error as Error)?.cause ?? error ?? {}) as Record<string, string | undefined>;
  const isUnsent =
    syscall === "connect" || syscall === "getaddrinfo" || /ECONNREFUSED|CONNECT_TIMEOUT|CERT|SIGNATURE/.test(code);
  return new Unavailable(`${server}: ${message || code}`, "unreachable", isUnsent ? "no" : "unknown", { cause: error });
}
