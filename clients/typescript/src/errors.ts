// The errors that a call can throw. A call that the caller aborts rejects with the signal's reason instead.

import type { ErrorDetail } from "./generated/openapi.js";

/** The category of an error, which tells the caller how to react. See "Errors" in `docs/reference.md`. */
export type ErrorKind = ErrorDetail["kind"];

/** The base class of every error of this client. */
export class DocentError extends Error {
  override name = "DocentError";
}

/** The server, or a proxy in front of it, responded with an error. */
export class ApiError extends DocentError {
  override name = "ApiError";
  /** The HTTP status code. */
  readonly status: number;
  readonly kind: ErrorKind;
  /** The path of the field that was rejected, such as `events[3].user_id`. */
  readonly field: string | undefined;
  /** How long to wait before a retry, in milliseconds. */
  readonly retryAfterMs: number | undefined;

  constructor(status: number, detail: ErrorDetail) {
    super(detail.message);
    this.status = status;
    this.kind = detail.kind;
    this.field = detail.field ?? undefined;
    this.retryAfterMs = detail.retry_after_ms ?? undefined;
  }
}

/** No complete response arrived. A write may or may not have been applied. */
export class ConnectionError extends DocentError {
  override name = "ConnectionError";
}

/** The response did not arrive within the call's timeout. A write may or may not have been applied. */
export class TimeoutError extends DocentError {
  override name = "TimeoutError";
}

/** Returns the error for a response with an error status. Its body is Docent's JSON, or anything from a proxy. */
export function errorFromResponse(status: number, body: string): ApiError {
  const detail = parseErrorDetail(body);
  if (detail) {
    return new ApiError(status, detail);
  }
  const message = `the response has the status ${status} and is not from Docent; check the address and any proxy`;
  return new ApiError(status, { kind: kindOfProxyStatus(status), message });
}

function parseErrorDetail(body: string): ErrorDetail | undefined {
  try {
    const detail = JSON.parse(body).error;
    return typeof detail.kind === "string" && typeof detail.message === "string" ? detail : undefined;
  } catch {
    return undefined;
  }
}

function kindOfProxyStatus(status: number): ErrorKind {
  switch (status) {
    case 401:
      return "unauthenticated";
    case 403:
      return "permission_denied";
    case 429:
      return "overloaded";
    case 503:
      return "unavailable";
    default:
      // After a 502 or a 504 the proxy may have forwarded the request. A proxy's 404 means a wrong address, and must
      // not be mistaken for a missing user or item.
      return status >= 500 ? "unknown" : "invalid";
  }
}
