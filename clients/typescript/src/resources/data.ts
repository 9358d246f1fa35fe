// The calls that read and write what a cluster stores: events, users, items and the schema.

import type * as api from "../generated/openapi.js";
import { Resource, type QueryOf } from "../routes.js";
import type { CallOptions } from "../transport.js";

/** Interactions of users with items. */
export class EventsResource extends Resource {
  /** Stores a batch of events, and returns a result for each. An event with an `event_id` is safe to send again. */
  send(events: api.Event[], options?: CallOptions): Promise<api.IngestEventsResponse> {
    return this.routes.json("post", "/v1/events", { body: { events } }, options);
  }
}

/** Users with their attributes, consent and history. */
export class UsersResource extends Resource {
  /** Returns one page of users. Pass the cursor of a response to get the next page. */
  list(query: QueryOf<"get", "/v1/users"> = {}, options?: CallOptions): Promise<api.ListUsersResponse> {
    return this.routes.json("get", "/v1/users", { query }, options);
  }

  /** Returns a user's attributes, consent and blocked items. Throws `not_found` for an unknown user. */
  get(id: string, options?: CallOptions): Promise<api.User> {
    return this.routes.json("get", "/v1/users/{id}", { path: { id } }, options);
  }

  /** Creates or replaces a user. */
  put(id: string, user: api.User, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/users/{id}", { path: { id }, body: user }, options);
  }

  /** Changes the given fields of a user and keeps the others. */
  change(id: string, change: api.UserChange, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("patch", "/v1/users/{id}", { path: { id }, body: change }, options);
  }

  /** Erases a person under all of their ids, and returns a receipt. This cannot be undone. */
  erase(id: string, options?: CallOptions): Promise<api.DeleteUserResponse> {
    return this.routes.json("delete", "/v1/users/{id}", { path: { id } }, options);
  }

  /** Moves an anonymous visitor's data into the account `id`. */
  merge(id: string, request: api.MergeUserRequest, options?: CallOptions): Promise<api.MergeUserResponse> {
    return this.routes.json("post", "/v1/users/{id}/merge", { path: { id }, body: request }, options);
  }

  /** Replaces a user's consent flags, with immediate effect on every node. */
  setConsent(id: string, consent: api.Consent, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/users/{id}/consent", { path: { id }, body: consent }, options);
  }

  /** Returns one page of a user's events, in a stable order that is not that of time. */
  events(
    id: string,
    query: QueryOf<"get", "/v1/users/{id}/events"> = {},
    options?: CallOptions,
  ): Promise<api.ListUserEventsResponse> {
    return this.routes.json("get", "/v1/users/{id}/events", { path: { id }, query }, options);
  }
}

/** The catalog. */
export class ItemsResource extends Resource {
  /** Returns one page of items. Pass the cursor of a response to get the next page. */
  list(query: QueryOf<"get", "/v1/items"> = {}, options?: CallOptions): Promise<api.ListItemsResponse> {
    return this.routes.json("get", "/v1/items", { query }, options);
  }

  /** Returns an item's metadata and status. Throws `not_found` for an unknown item. */
  get(id: string, options?: CallOptions): Promise<api.Item> {
    return this.routes.json("get", "/v1/items/{id}", { path: { id } }, options);
  }

  /** Creates an item or replaces its metadata. */
  put(id: string, item: api.Item, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/items/{id}", { path: { id }, body: item }, options);
  }

  /** Creates several items or replaces their metadata. */
  putMany(items: api.Item[], options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/items", { body: { items } }, options);
  }

  /** Changes the given fields of an item and keeps the others. */
  change(id: string, change: api.ItemChange, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("patch", "/v1/items/{id}", { path: { id }, body: change }, options);
  }

  /** Deletes an item. Only a later `put` brings it back. */
  delete(id: string, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("delete", "/v1/items/{id}", { path: { id } }, options);
  }

  /** Hides an item from all recommendations at once, and keeps its metadata. */
  takeDown(id: string, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("post", "/v1/items/{id}:take-down", { path: { id } }, options);
  }

  /** Lets an item that was taken down be recommended again. */
  restore(id: string, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("post", "/v1/items/{id}:restore", { path: { id } }, options);
  }
}

/** The schema, which gives events and attributes their meaning. */
export class SchemaResource extends Resource {
  /** Returns the current schema. */
  get(options?: CallOptions): Promise<api.Schema> {
    return this.routes.json("get", "/v1/schema", {}, options);
  }

  /** Replaces the schema, and returns the effects of the change. */
  put(schema: api.Schema, options?: CallOptions): Promise<api.SchemaChange> {
    return this.routes.json("put", "/v1/schema", { body: schema }, options);
  }
}
