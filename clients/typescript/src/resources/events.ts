// The calls that store and delete events.

import { splitIntoBatches, withIndex } from "../batches.js";
import { attachUnsentEvents, DocentError } from "../errors.js";
import type { EventQueue, QueueCounts } from "../events/queue.js";
import type { EventInput, EventSender, Outcomes, PreparedEvent, SendOptions } from "../events/sender.js";
import type * as api from "../generated/openapi.js";
import { awaitDeletion, Resource, type RouteCaller } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** Interactions of users with items. Every event gets an id before it is first sent, so no retry stores it twice. */
export class EventsResource extends Resource {
  readonly #sender: EventSender;
  readonly #queue: EventQueue;

  constructor(routes: RouteCaller, sender: EventSender, queue: EventQueue) {
    super(routes);
    this.#sender = sender;
    this.#queue = queue;
  }

  /** What has become of the events that were passed to `track`. */
  get counts(): QueueCounts {
    return this.#queue.counts;
  }

  /**
   * Queues an event and returns at once. It is sent in the background, together with others. Returns false if the
   * queue is full; the event then goes to the client's `onError`, as do those that cannot be delivered later.
   *
   * Throws a `TypeError` for an event that JSON cannot hold, and a `DocentError` if the client is closed.
   */
  track(event: EventInput): boolean {
    return this.#queue.add(event);
  }

  /** Like `track`, but waits while the queue is full. Throws a `TimeoutError` if it stays full. */
  trackOrWait(event: EventInput, options: CallOptions = {}): Promise<void> {
    return this.#queue.addOrWait(event, options);
  }

  /**
   * Sends the queued events now, and waits until each has an outcome. After a `TimeoutError` they are still queued.
   * If the client has no `onError`, this throws a `DeliveryError` for events that were dropped since the last flush.
   */
  flush(options: CallOptions = {}): Promise<void> {
    return this.#queue.flush(options);
  }

  /**
   * Stores any number of events now, and returns a result for each. Check them for the outcome `rejected`. With a
   * publishable key or a user token there are no results. The limits in `options` apply to each batch of 1,000.
   *
   * To go on after a `DocentError`, send its `unsentEvents`. An index in its `field` refers to those.
   */
  async send(events: Iterable<EventInput>, options: SendOptions = {}): Promise<api.IngestEventsResponse> {
    const entries = Array.from(events, (event) => this.#sender.prepare(event));
    const outcomes: Outcomes<PreparedEvent> = new Map();
    function keepOutcomes(newOutcomes: Outcomes<PreparedEvent>): void {
      newOutcomes.forEach((result, entry) => outcomes.set(entry, result));
    }

    const warnings: api.EventWarning[] = [];
    try {
      for (const batch of splitIntoBatches(entries, this.#sender.batchLimits, (entry) => entry.byteCount)) {
        warnings.push(...(await this.#sender.send(batch, options, keepOutcomes)));
      }
    } catch (error) {
      if (error instanceof DocentError) {
        const unsentEvents = entries.filter((entry) => !outcomes.has(entry)).map((entry) => entry.event);
        attachUnsentEvents(error, unsentEvents);
      }
      throw error;
    }
    return { results: listResults(entries, outcomes), warnings };
  }

  /** Deletes one event. Throws `not_found` if the user has none with this id. */
  delete(userId: string, eventId: string, options?: CallOptions): Promise<api.DeleteEventsResponse> {
    const path = { id: userId, event_id: eventId };
    const deletion = this.routes.json("delete", "/v1/users/{id}/events/{event_id}", { path }, options);
    return awaitDeletion(deletion, { events: 1 });
  }

  /**
   * Deletes a user's events for one item. Throws `not_found` if there are none. The count is 0 if the response that had
   * it was lost.
   */
  deleteForItem(userId: string, itemId: string, options?: CallOptions): Promise<api.DeleteEventsResponse> {
    const parts = { path: { id: userId }, query: { item_id: itemId } };
    return awaitDeletion(this.routes.json("delete", "/v1/users/{id}/events", parts, options), { events: 0 });
  }
}

/** Returns the results in the caller's order. A node's `field` has an index into one request, which is replaced. */
function listResults(entries: PreparedEvent[], outcomes: Outcomes<PreparedEvent>): api.EventResult[] {
  const results: api.EventResult[] = [];
  for (const [index, entry] of entries.entries()) {
    const result = outcomes.get(entry);
    if (result?.error?.field) {
      result.error.field = withIndex(result.error.field, index);
    }
    if (result) {
      results.push(result);
    }
  }
  return results;
}
