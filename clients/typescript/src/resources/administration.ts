// The calls that operate a cluster and control access to it.

import type * as api from "../generated/openapi.js";
import { Resource } from "../routes.js";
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
    return this.routes.text("/metrics", options);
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
