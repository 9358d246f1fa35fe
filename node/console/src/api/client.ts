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
