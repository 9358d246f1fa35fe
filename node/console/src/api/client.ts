// The client through which the console calls the public API of the node that served it.

import { DocentClient } from "@docent/client";
import { NAMED_COLLECTION } from "./collection";
import { session } from "./session";
import { fetchWithToken } from "./tokens";

/** The address of the API, with any path prefix that a proxy has added. It ends in a slash. */
export const API_URL = new URL(".", location.href);

// A view shows an outage at once, and its next poll is the retry.
const CLIENT_OPTIONS = {
  nodes: API_URL,
  apiKey: () => session.get().apiKey,
  fetch: fetchWithToken,
  timeoutMs: 15_000,
  maxAttempts: 1,
};

export const client = new DocentClient({ ...CLIENT_OPTIONS, collection: NAMED_COLLECTION });

/** Names no collection, whichever the page shows. */
export const clusterClient = new DocentClient(CLIENT_OPTIONS);

/** Returns a client for one read and one write of a record. The write fails with 412 if the record changes in between. */
export function createConditionalClient(): DocentClient {
  let etag: string | undefined;
  async function fetchIfUnchanged(url: RequestInfo | URL, options?: RequestInit): Promise<Response> {
    const headers = new Headers(options?.headers);
    if (etag !== undefined) {
      headers.set("If-Match", etag);
    }
    const response = await fetchWithToken(url, { ...options, headers });
    // A proxy that compresses a response marks its tag as weak.
    etag = response.headers.get("ETag")?.replace(/^W\//, "");
    return response;
  }
  return new DocentClient({ ...CLIENT_OPTIONS, collection: NAMED_COLLECTION, fetch: fetchIfUnchanged });
}
