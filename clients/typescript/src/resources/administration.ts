// The calls that operate a cluster and control access to it.

import type * as api from "../generated/openapi.js";
import { Resource, type QueryOf } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** The cluster's members and shards. */
export class ClusterResource extends Resource {
  /** Returns the members, the shards and the health problems. */
  get(options?: CallOptions): Promise<api.Cluster> {
    return this.routes.json("get", "/v1/cluster", {}, options);
  }

  /** Asks for a change in the placement of shards, such as a drain of a node. */
  changePlacement(change: api.ChangePlacementRequest, options?: CallOptions): Promise<api.ChangePlacementResponse> {
    return this.routes.json("post", "/v1/placement", { body: change }, options);
  }

  /** Returns the metrics of one node, in the text format of Prometheus. */
  metrics(options?: CallOptions): Promise<string> {
    return this.routes.text("/metrics", {}, options);
  }
}

/** The cluster's independent catalogs. To act in one, create a client with its name or with one of its keys. */
export class CollectionsResource extends Resource {
  /** Creates an empty collection. */
  create(request: api.CreateCollectionRequest, options?: CallOptions): Promise<api.Collection> {
    return this.routes.json("post", "/v1/collections", { body: request }, options);
  }

  /** Returns all collections, including dropped ones that are not deleted yet. */
  list(options?: CallOptions): Promise<api.ListCollectionsResponse> {
    return this.routes.json("get", "/v1/collections", {}, options);
  }

  /** Returns a collection with its limits and, if the key may see that, its usage. */
  get(name: string, options?: CallOptions): Promise<api.Collection> {
    return this.routes.json("get", "/v1/collections/{name}", { path: { name } }, options);
  }

  /** Changes the given limits and keeps the others. `null` removes a limit. */
  setLimits(name: string, limits: api.CollectionLimits, options?: CallOptions): Promise<api.Collection> {
    return this.routes.json("patch", "/v1/collections/{name}", { path: { name }, body: { limits } }, options);
  }

  /** Stops serving a collection, and deletes it after `keep`, such as `7d`. `confirm` must repeat its name. */
  drop(
    name: string,
    query: QueryOf<"delete", "/v1/collections/{name}">,
    options?: CallOptions,
  ): Promise<api.Collection> {
    return this.routes.json("delete", "/v1/collections/{name}", { path: { name }, query }, options);
  }

  /** Takes back the drop of a collection that is not deleted yet. */
  undrop(name: string, options?: CallOptions): Promise<api.Collection> {
    return this.routes.json("post", "/v1/collections/{name}:undrop", { path: { name } }, options);
  }
}

/** API keys. */
export class KeysResource extends Resource {
  /** Returns all keys, without their secrets. */
  list(options?: CallOptions): Promise<api.ListKeysResponse> {
    return this.routes.json("get", "/v1/keys", {}, options);
  }

  /** Creates a key. Its secret is in this response and cannot be read again. */
  create(request: api.CreateKeyRequest, options?: CallOptions): Promise<api.CreateKeyResponse> {
    return this.routes.json("post", "/v1/keys", { body: request }, options);
  }

  /** Revokes a key. */
  revoke(keyId: string, options?: CallOptions): Promise<api.RevokeKeyResponse> {
    return this.routes.json("delete", "/v1/keys/{key_id}", { path: { key_id: keyId } }, options);
  }
}
