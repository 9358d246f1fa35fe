// The calls that read and write users, items and the schema.

import { countBytes, DEFAULT_BATCH_LIMITS, indexIn, splitIntoBatches, withIndex } from "../batches.js";
import { ApiError } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { awaitDeletion, Resource, type QueryOf } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** The largest page of a listing. */
const MAX_PAGE_LIMIT = 1000;

/** Users with their attributes, consent and history. */
export class UsersResource extends Resource {
  /** Returns one page of users. Pass the cursor of a response to get the next page. */
  list(query: QueryOf<"get", "/v1/users"> = {}, options?: CallOptions): Promise<api.ListUsersResponse> {
    return this.routes.json("get", "/v1/users", { query }, options);
  }

  /** Yields every user, reading page after page. The options apply to each page. */
  async *iterate(options?: CallOptions): AsyncGenerator<api.User> {
    let page = await this.list({ limit: MAX_PAGE_LIMIT }, options);
    yield* page.users;
    while (page.next_cursor) {
      page = await this.list({ limit: MAX_PAGE_LIMIT, cursor: page.next_cursor }, options);
      yield* page.users;
    }
  }

  /** Returns a user's attributes, consent and blocked items. Throws `not_found` for an unknown user. */
  get(id: string, options?: CallOptions): Promise<api.User> {
    return this.routes.json("get", "/v1/users/{id}", { path: { id } }, options);
  }

  /** Creates or replaces a user. */
  put(id: string, user: api.User, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/users/{id}", { path: { id }, body: user }, options);
  }

  /** Creates any number of users or replaces their attributes, in batches. After an error, repeat the whole call. */
  async putMany(users: Iterable<api.PutUsersRequest["users"][number]>, options?: CallOptions): Promise<void> {
    await writeInBatches(users, (batch) => this.routes.json("put", "/v1/users", { body: { users: batch } }, options));
  }

  /** Changes the given fields of a user and keeps the others. */
  change(id: string, change: api.UserChange, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("patch", "/v1/users/{id}", { path: { id }, body: change }, options);
  }

  /** Erases a person under all of their ids, and returns a receipt. This cannot be undone. */
  erase(id: string, options?: CallOptions): Promise<api.DeleteUserResponse> {
    return this.routes.json("delete", "/v1/users/{id}", { path: { id } }, options);
  }

  /** Returns where an erased person's data has been purged, and where it may remain. */
  erasureReceipt(receiptId: string, options?: CallOptions): Promise<api.ErasureReceipt> {
    return this.routes.json("get", "/v1/receipts/{receipt_id}", { path: { receipt_id: receiptId } }, options);
  }

  /** Returns everything that is stored about a person, with the events of all pages. */
  async export(id: string, options?: CallOptions): Promise<api.UserExport> {
    const path = { id };
    const { next_cursor, ...person } = await this.routes.json("get", "/v1/users/{id}/export", { path }, options);
    let cursor = next_cursor;
    while (cursor) {
      const page = await this.routes.json("get", "/v1/users/{id}/export", { path, query: { cursor } }, options);
      person.events = person.events.concat(page.events);
      cursor = page.next_cursor;
    }
    return person;
  }

  /** Moves an anonymous visitor's data into the account `id`. */
  merge(id: string, request: api.MergeUserRequest, options?: CallOptions): Promise<api.MergeUserResponse> {
    return this.routes.json("post", "/v1/users/{id}/merge", { path: { id }, body: request }, options);
  }

  /** Returns a user's consent flags. */
  consent(id: string, options?: CallOptions): Promise<api.Consent> {
    return this.routes.json("get", "/v1/users/{id}/consent", { path: { id } }, options);
  }

  /** Replaces a user's consent flags, with immediate effect on every node. */
  setConsent(id: string, consent: api.Consent, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/users/{id}/consent", { path: { id }, body: consent }, options);
  }

  /** Replaces the list of items that are never recommended to a user. `change` adds or removes single items. */
  setBlocks(id: string, itemIds: api.Id[], options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/users/{id}/blocks", { path: { id }, body: { item_ids: itemIds } }, options);
  }

  /** Returns a user's most recent stored lists, with the events that are attributed to them. */
  recommendationHistory(
    id: string,
    query: QueryOf<"get", "/v1/users/{id}/recommendations/history"> = {},
    options?: CallOptions,
  ): Promise<api.RecommendationHistory> {
    return this.routes.json("get", "/v1/users/{id}/recommendations/history", { path: { id }, query }, options);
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
  /** Returns one page of items, or with `title` of the best matches. Pass a response's cursor to get the next page. */
  list(query: QueryOf<"get", "/v1/items"> = {}, options?: CallOptions): Promise<api.ListItemsResponse> {
    return this.routes.json("get", "/v1/items", { query }, options);
  }

  /** Returns the categories and attributes that rules can name, with common values from a sample of the catalog. */
  fields(options?: CallOptions): Promise<api.ItemFieldsResponse> {
    return this.routes.json("get", "/v1/item-fields", {}, options);
  }

  /** Yields every item, reading page after page. The options apply to each page. */
  async *iterate(options?: CallOptions): AsyncGenerator<api.Item> {
    let page = await this.list({ limit: MAX_PAGE_LIMIT }, options);
    yield* page.items;
    while (page.next_cursor) {
      page = await this.list({ limit: MAX_PAGE_LIMIT, cursor: page.next_cursor }, options);
      yield* page.items;
    }
  }

  /** Returns an item's metadata and status. Throws `not_found` for an unknown item. */
  get(id: string, options?: CallOptions): Promise<api.Item> {
    return this.routes.json("get", "/v1/items/{id}", { path: { id } }, options);
  }

  /** Creates an item or replaces its metadata. */
  put(id: string, item: api.Item, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("put", "/v1/items/{id}", { path: { id }, body: item }, options);
  }

  /** Creates any number of items or replaces their metadata, in batches. After an error, repeat the whole call. */
  async putMany(items: Iterable<api.Item>, options?: CallOptions): Promise<void> {
    await writeInBatches(items, (batch) => this.routes.json("put", "/v1/items", { body: { items: batch } }, options));
  }

  /** Changes the given fields of an item and keeps the others. */
  change(id: string, change: api.ItemChange, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("patch", "/v1/items/{id}", { path: { id }, body: change }, options);
  }

  /** Changes the given fields of any number of items, in batches. Returns the ids of those that do not exist. */
  async changeMany(changes: Iterable<api.ItemChange>, options?: CallOptions): Promise<api.ChangeItemsResponse> {
    const write = (items: api.ItemChange[]) => this.routes.json("patch", "/v1/items", { body: { items } }, options);
    const responses = await writeInBatches(changes, write);
    return { missing: responses.flatMap((response) => response.missing) };
  }

  /** Deletes an item. Only a later `put` brings it back. */
  delete(id: string, options?: CallOptions): Promise<api.Empty> {
    return awaitDeletion(this.routes.json("delete", "/v1/items/{id}", { path: { id } }, options), {});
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
    // A repetition would report no changes, or a conflict with its own revision.
    return this.routes.json("put", "/v1/schema", { body: schema }, options, { isIdempotent: false });
  }
}

/** Calls `write` for one batch after the other. An error's `field` names an index among all entries. */
async function writeInBatches<T, R>(entries: Iterable<T>, write: (batch: T[]) => Promise<R>): Promise<R[]> {
  const responses: R[] = [];
  let writtenCount = 0;
  for (const batch of splitIntoBatches(entries, DEFAULT_BATCH_LIMITS, (entry) => countBytes(JSON.stringify(entry)))) {
    try {
      responses.push(await write(batch));
    } catch (error) {
      if (error instanceof ApiError && error.field) {
        error.field = withIndex(error.field, writtenCount + (indexIn(error.field) ?? 0));
      }
      throw error;
    }
    writtenCount += batch.length;
  }
  return responses;
}
