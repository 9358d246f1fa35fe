// Describes failed calls to the viewer.

import { ApiError, ConnectionError, TimeoutError } from "@docent/client";
import { toSentence } from "@/lib/format";
import { nameControls } from "@/lib/hints";

export interface ErrorDescription {
  title: string;
  detail: string;
}

/** Returns the HTTP status of a failed call, or undefined if there was no response. */
export function errorStatus(error: Error | undefined): number | undefined {
  return error instanceof ApiError ? error.status : undefined;
}

export function describeError(error: Error): ErrorDescription {
  const detail = toSentence(nameControls(error.message));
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
      return { title: "The node is busy", detail };
    case 503:
    case 504:
      return { title: "The cluster could not answer", detail };
    default:
      return { title: "The request failed", detail };
  }
}
