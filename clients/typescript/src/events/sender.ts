// Gives events their ids, and sends a batch until each of its events has a final outcome.

import { countBytes, DEFAULT_BATCH_LIMITS, type BatchLimits } from "../batches.js";
import { ApiError, DocentError, isTransientKind } from "../errors.js";
import type * as api from "../generated/openapi.js";
import type { Platform } from "../platform.js";
import type { RouteCaller } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";
import type { Credentials } from "../transport/credentials.js";
import { packRequest } from "./packing.js";

/** The most events that a node accepts in one request with a publishable key or a user token. */
const MAX_BROWSER_BATCH_EVENTS = 100;

/** An event as the API takes it. The client fills in a random `event_id` and the current time if they are missing. */
export type EventInput = Omit<api.Event, "timestamp"> & { timestamp?: api.Event["timestamp"] | Date };

/** The options of `events.send`. */
export interface SendOptions extends CallOptions {
  /** Whether an event replaces a stored one that has the same id and another `value`. Default: false. */
  replace?: boolean | undefined;
}

/** A copy of the caller's event that is safe to send more than once. */
export interface PreparedEvent {
  event: api.Event;
  /** The length of its JSON. */
  byteCount: number;
  /**
   * Whether it is sent in `impressions`, without its id. An impression that is stored in both forms may count twice, so
   * once it has been sent, this changes only if a node refuses it.
   */
  shouldPack?: boolean;
}

/** The final outcomes of some events. The cluster tells a browser none, so its results are undefined. */
export type Outcomes<T> = Map<T, api.EventResult | undefined>;

export class EventSender {
  readonly #routes: RouteCaller;
  readonly #credentials: Credentials;
  readonly #platform: Platform;

  constructor(routes: RouteCaller, credentials: Credentials, platform: Platform) {
    this.#routes = routes;
    this.#credentials = credentials;
    this.#platform = platform;
  }

  /** The largest batch that the client's credential may send. */
  get batchLimits(): BatchLimits {
    const maxCount = this.#credentials.isForBrowser ? MAX_BROWSER_BATCH_EVENTS : DEFAULT_BATCH_LIMITS.maxCount;
    return { ...DEFAULT_BATCH_LIMITS, maxCount };
  }

  /** Throws a `TypeError` for an event that JSON cannot hold. The cluster checks everything else. */
  prepare(input: EventInput): PreparedEvent {
    if (typeof input !== "object" || input === null || Array.isArray(input)) {
      throw new TypeError("an event must be an object, such as { user_id, item_id, type }");
    }
    // The time is fixed here because an event that is delivered after its user's erasure must still count as older.
    const timestamp = input.timestamp instanceof Date ? input.timestamp.getTime() : (input.timestamp ?? Date.now());
    const event = { ...input, event_id: input.event_id ?? this.#platform.createId(), timestamp };
    for (const field of ["value", "position", "timestamp"] as const) {
      // JSON would turn such a number into null, and the event would be stored without it.
      if (typeof event[field] === "number" && !Number.isFinite(event[field])) {
        throw new TypeError(`the ${field} of an event is ${event[field]}; it must be a finite number`);
      }
    }
    const json = JSON.stringify(event);
    return { event: JSON.parse(json), byteCount: countBytes(json) };
  }

  /**
   * Sends one batch, and then again those of its events that failed for a passing reason. Returns the warnings.
   *
   * `onOutcomes` is called after each response. If this throws, the events without an outcome are those of the request
   * that failed.
   */
  async send<T extends PreparedEvent>(
    batch: T[],
    options: SendOptions & { shouldOutlivePage?: boolean; shouldDefer?: boolean },
    onOutcomes: (outcomes: Outcomes<T>) => void,
  ): Promise<api.EventWarning[]> {
    const budget = this.#routes.startCall(options);
    const policy = { isIdempotent: true, shouldOutlivePage: options.shouldOutlivePage ?? false };
    const warnings: api.EventWarning[] = [];
    let pending = batch;
    for (;;) {
      const { body: records, groups } = packRequest(pending);
      const body = {
        ...records,
        ...(options.replace && { replace: true }),
        ...(options.shouldDefer && { defer: true }),
      };
      let response: api.IngestEventsResponse;
      try {
        response = await this.#routes.json("post", "/v1/events", { body }, budget, policy);
      } catch (error) {
        const isRefused = error instanceof ApiError && [400, 403].includes(error.status);
        if (!isRefused || !body.impressions) {
          throw error;
        }
        // As ordinary events, the next error has the index of the one that is at fault.
        pending.forEach((entry) => (entry.shouldPack = false));
        continue;
      }
      const resultCount = response?.results?.length;
      if (resultCount !== groups.length && !(resultCount === 0 && this.#credentials.isForBrowser)) {
        throw new DocentError("the response lacks the outcomes of the events; check the address and any proxy");
      }
      warnings.push(...response.warnings);

      const outcomes: Outcomes<T> = new Map();
      const errors: api.ErrorDetail[] = [];
      for (const [index, group] of groups.entries()) {
        const result = response.results[index];
        if (result?.error && isTransientKind(result.error.kind)) {
          errors.push(result.error);
        } else if (result?.error && group.some((entry) => entry.shouldPack)) {
          // One invalid item must not take the other impressions of its list with it.
          group.forEach((entry) => (entry.shouldPack = false));
          errors.push(result.error);
        } else {
          group.forEach((entry) => outcomes.set(entry, result));
        }
      }
      onOutcomes(outcomes);

      const [firstError] = errors;
      if (!firstError) {
        return warnings;
      }
      if (!(await budget.backOff(Math.max(...errors.map((error) => error.retry_after_ms ?? 0))))) {
        const error = new ApiError(200, { ...firstError, field: null });
        // An earlier attempt may have stored any of them.
        error.isOutcomeUnknown = true;
        throw error;
      }
      pending = pending.filter((entry) => !outcomes.has(entry));
    }
  }
}
