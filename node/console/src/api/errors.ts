// Describes failed calls to the viewer.

import { ApiError, ConnectionError, DocentError, TimeoutError } from "@docent/client";
import { describeMistake } from "./fieldErrors";

export interface ErrorDescription {
  title: string;
  detail: string;
}

/** Returns the HTTP status of a failed call, or undefined if there was no response. */
export function errorStatus(error: Error | undefined): number | undefined {
  return error instanceof ApiError ? error.status : undefined;
}

/** Returns true if a call was refused because of a limit on the key or the collection. */
export function isLimitReached(error: Error | undefined): boolean {
  const limits = ["rate_limit", "requests_per_second", "stored_bytes"];
  return error instanceof ApiError && error.status === 429 && limits.includes(error.field ?? "");
}

/** Returns true if the same call may succeed later. */
export function isPassing(error: Error | undefined): boolean {
  const status = errorStatus(error) ?? 0;
  return error instanceof ConnectionError || error instanceof TimeoutError || status === 429 || status >= 500;
}

/** Returns true if a change may have been applied although its call failed. */
export function isOutcomeUnknown(error: Error): boolean {
  return error instanceof DocentError && error.isOutcomeUnknown;
}

export function describeError(error: Error): ErrorDescription {
  const detail = describeMistake(error);
  if (error instanceof ConnectionError || error instanceof TimeoutError) {
    return { title: "The node does not answer", detail };
  }
  switch (errorStatus(error)) {
    case 400:
      return { title: "This is not valid", detail };
    case 401:
      return { title: "The key was not accepted", detail };
    case 403:
      // The message names the role that is needed.
      return { title: "Your roles do not allow this", detail };
    case 404:
      return { title: "Not found", detail };
    case 409:
      return { title: "This is not possible now", detail };
    case 429:
      return { title: isLimitReached(error) ? "A limit has been reached" : "The node is busy", detail };
    case 503:
    case 504:
      return { title: "The cluster could not answer", detail };
    default:
      return { title: "The request failed", detail };
  }
}

/** Describes the failure of a call that changes something. */
export function describeFailedChange(error: Error): ErrorDescription {
  const { title, detail } = describeError(error);
  // The server's own messages say so already.
  const mayBeApplied = isOutcomeUnknown(error) && !(error instanceof ApiError);
  return {
    title,
    detail: mayBeApplied ? `${detail} The change may have been made, so check before you repeat it.` : detail,
  };
}
