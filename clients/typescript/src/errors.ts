// The errors that a call can throw. A call that the caller aborts rejects with the signal's reason instead.

import type { ErrorDetail, Event } from "./generated/openapi.js";

/** The category of an error, which tells the caller how to react. See `docs/reference/errors.md`. */
export type ErrorKind = ErrorDetail["kind"];

/** The kinds of errors that may pass by themselves, and after which nothing was done. */
const NOT_EXECUTED_KINDS: ErrorKind[] = ["overloaded", "unavailable", "not_leader", "wrong_shard"];
/** The kinds of errors that may pass by themselves, and after which a write may have been applied. */
const TIMEOUT_KINDS: ErrorKind[] = ["unknown", "deadline_exceeded"];

/** The base class of every error of this client. */
export class DocentError extends Error {
  override name = "DocentError";
  /** Whether any attempt of the call may have been applied although the call failed. */
  isOutcomeUnknown = false;
  /**
   * If events were being sent, those that the cluster has not confirmed. They have their ids, so sending them again
   * stores nothing twice.
   */
  declare unsentEvents?: Event[];

  constructor(message: string, options?: { cause?: unknown }) {
    super(message, options);
  }
}

/** The server, or a proxy in front of it, responded with an error. */
export class ApiError extends DocentError {
  override name = "ApiError";
  /** The HTTP status code. It is 200 for the error of one entry in a batch. */
  readonly status: number;
  readonly kind: ErrorKind;
  /** The path of the field that was rejected, such as `events[3].user_id`. */
  field: string | undefined;
  /** How long to wait before a retry, in milliseconds. */
  readonly retryAfterMs: number | undefined;

  constructor(status: number, detail: ErrorDetail) {
    super(detail.message);
    this.status = status;
    this.kind = detail.kind;
    this.field = detail.field ?? undefined;
    this.retryAfterMs = detail.retry_after_ms ?? undefined;
    this.isOutcomeUnknown = TIMEOUT_KINDS.includes(detail.kind) || detail.kind === "internal";
  }
}

/** No connection could be opened, or it broke before the response was complete. */
export class ConnectionError extends DocentError {
  override name = "ConnectionError";
}

/** A node's certificate was not accepted, or its port does not speak TLS. Only Node.js can tell this apart. */
export class TlsError extends ConnectionError {
  override name = "TlsError";
}

/** The call did not end within its timeout. */
export class TimeoutError extends DocentError {
  override name = "TimeoutError";
}

/** Events that were queued with `events.track` have been dropped. They are in `unsentEvents`. */
export class DeliveryError extends DocentError {
  override name = "DeliveryError";
  declare unsentEvents: Event[];

  constructor(message: string, unsentEvents: Event[], cause?: unknown) {
    super(message, { cause });
    // The events stay out of logs that print the error, because they hold user ids.
    attachUnsentEvents(this, unsentEvents);
  }
}

/** Sets an error's `unsentEvents` as a property that is not printed with the error. */
export function attachUnsentEvents(error: DocentError, events: Event[]): void {
  Object.defineProperty(error, "unsentEvents", { value: events, enumerable: false, configurable: true });
}

/** Returns whether an error of this kind may pass by itself. */
export function isTransientKind(kind: ErrorKind): boolean {
  return NOT_EXECUTED_KINDS.includes(kind) || TIMEOUT_KINDS.includes(kind);
}

/** Returns whether the same request may succeed later or on another node. */
export function isTransient(error: unknown): error is DocentError {
  if (error instanceof ApiError) {
    return isTransientKind(error.kind);
  }
  return error instanceof TimeoutError || (error instanceof ConnectionError && !(error instanceof TlsError));
}

/** Returns the message of anything that was thrown. */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Returns the error for a response with an error status. Its body is Docent's JSON, or anything from a proxy. */
export function errorFromResponse(status: number, body: string, retryAfter: string | undefined): ApiError {
  const detail = parseErrorDetail(body);
  if (detail) {
    return new ApiError(status, detail);
  }
  const message = `the response has the status ${status} and is not from Docent; check the address and any proxy`;
  const kind = kindOfProxyStatus(status);
  return new ApiError(status, { kind, message, retry_after_ms: parseRetryAfter(retryAfter) });
}

function parseErrorDetail(body: string): ErrorDetail | undefined {
  try {
    const detail = JSON.parse(body).error;
    return typeof detail.kind === "string" && typeof detail.message === "string" ? detail : undefined;
  } catch {
    return undefined;
  }
}

/** Converts a `Retry-After` header, which holds seconds or a date, to milliseconds from now. */
function parseRetryAfter(header: string | undefined): number | null {
  if (header === undefined) {
    return null;
  }
  const delayMs = /^\d+$/.test(header) ? Number(header) * 1000 : Date.parse(header) - Date.now();
  return delayMs > 0 ? delayMs : null;
}

function kindOfProxyStatus(status: number): ErrorKind {
  switch (status) {
    case 401:
      return "unauthenticated";
    case 403:
      return "permission_denied";
    case 408:
      return "unavailable";
    case 429:
      return "overloaded";
    default:
      // After any status from 500 the proxy may have forwarded the request; some send 503 when a connection breaks.
      // A proxy's 404 means a wrong address, and must not be mistaken for a missing user or item.
      return status >= 500 ? "unknown" : "invalid";
  }
}
