// Lists and creates keys, and keeps a new key's secret until the viewer has seen it.

import type { ApiKey, CreateKeyRequest, CreateKeyResponse, DocentClient } from "@docent/client";
import { client, clusterClient } from "@/api/client";
import { DEFAULT_COLLECTION, NAMED_COLLECTION } from "@/api/collection";
import { isOutcomeUnknown } from "@/api/errors";
import { useIsAllowed } from "@/api/queries";
import { session } from "@/api/session";
import { parseRoute } from "@/lib/route";
import { createStore } from "@/lib/store";
import { showToast } from "@/ui";

/** New keys whose secrets the page "API keys" has yet to show. They outlast the dialogs that created them. */
export const unseenKeys = createStore<CreateKeyResponse[]>([]);
session.subscribe(() => unseenKeys.set([]));

export function keepUntilSeen(created: CreateKeyResponse): void {
  unseenKeys.set([...unseenKeys.get(), created]);
  if (parseRoute(location.hash).segments[0] !== "keys") {
    showToast(`The key ${created.key.name} was created. Open “API keys” to copy it.`, "warning");
  }
}

export async function createKey(request: CreateKeyRequest): Promise<CreateKeyResponse> {
  try {
    return await client.keys.create(request);
  } catch (error) {
    if (error instanceof Error && isOutcomeUnknown(error)) {
      error.message += "; if the key appears under “API keys” after all, revoke it, because its secret is lost";
    }
    throw error;
  }
}

/** Returns the collection that a key reaches, or undefined for all. A key for web pages never reaches them all. */
export function collectionOf(key: ApiKey): string | undefined {
  return key.collection ?? (key.kind === "secret" ? undefined : DEFAULT_COLLECTION);
}

/** The cluster's keys for web pages serve `default`, but only a request that names no collection finds them. */
export function useKeyClient(): DocentClient {
  const isOfCluster = useIsAllowed("list_collections");
  return isOfCluster && NAMED_COLLECTION === DEFAULT_COLLECTION ? clusterClient : client;
}

export async function fetchKeys(keyClient: DocentClient, signal: AbortSignal): Promise<ApiKey[]> {
  const { keys } = await keyClient.keys.list({ signal });
  return keyClient === clusterClient ? keys.filter((key) => collectionOf(key) === DEFAULT_COLLECTION) : keys;
}
