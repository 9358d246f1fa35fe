// Tells the application about queued events that were dropped, so that none is lost silently.

import { DeliveryError, messageOf } from "../errors.js";
import type * as api from "../generated/openapi.js";
import type { Platform } from "../platform.js";

/** Events that find the queue full are reported together, so that an outage does not flood the log. */
const OVERFLOW_REPORT_DELAY_MS = 1000;
/** The most dropped events that are kept for one error. */
const MAX_KEPT_EVENTS = 10_000;

export class LossReporter {
  /** The number of events that have been dropped. */
  droppedCount = 0;
  readonly #onError: ((error: DeliveryError) => void) | undefined;
  readonly #platform: Platform;
  #overflow: api.Event[] = [];
  #cancelOverflowTimer: (() => void) | undefined;
  /** Without `onError`, the losses that the next flush throws. */
  #unhandled: { first: DeliveryError; count: number; events: api.Event[]; mayBeStored: boolean } | undefined;

  constructor(onError: ((error: DeliveryError) => void) | undefined, platform: Platform) {
    this.#onError = onError;
    this.#platform = platform;
  }

  /** Reports events that were taken from the queue. `cause` is an error, or a text that gives the reason. */
  report(events: api.Event[], cause: unknown, mayBeStored: boolean): void {
    this.droppedCount += events.length;
    this.#notify(events, cause, mayBeStored);
  }

  /** Reports, within a second, an event for which the queue had no room. */
  reportOverflow(event: api.Event): void {
    this.droppedCount++;
    this.#overflow.push(event);
    if (this.#overflow.length >= MAX_KEPT_EVENTS) {
      this.reportOverflowNow();
    } else {
      const report = () => this.reportOverflowNow();
      this.#cancelOverflowTimer ??= this.#platform.startBackgroundTimer(report, OVERFLOW_REPORT_DELAY_MS);
    }
  }

  /** Makes the report that `reportOverflow` has delayed, if there is one. */
  reportOverflowNow(): void {
    this.#cancelOverflowTimer?.();
    this.#cancelOverflowTimer = undefined;
    const events = this.#overflow;
    this.#overflow = [];
    if (events.length > 0) {
      this.#notify(events, "the queue is full; check the cluster, raise maxQueuedEvents, or use trackOrWait", false);
    }
  }

  /** Throws a `DeliveryError` if events were dropped since the last call and the application has no `onError`. */
  throwIfUnhandled(): void {
    this.reportOverflowNow();
    if (!this.#unhandled) {
      return;
    }
    const { first, count, events, mayBeStored } = this.#unhandled;
    this.#unhandled = undefined;
    if (count === first.unsentEvents.length) {
      throw first;
    }
    const message = `dropped ${countEvents(count)} since the last flush; the first error was: ${first.message}`;
    const summary = new DeliveryError(message, events, first);
    summary.isOutcomeUnknown = mayBeStored;
    throw summary;
  }

  #notify(events: api.Event[], cause: unknown, mayBeStored: boolean): void {
    const message = `dropped ${countEvents(events.length)}: ${messageOf(cause)}`;
    const error = new DeliveryError(message, events, cause instanceof Error ? cause : undefined);
    error.isOutcomeUnknown = mayBeStored;
    if (this.#onError) {
      void callHandler(this.#onError, error);
      return;
    }
    console.error(`docent: ${message}`);
    this.#unhandled ??= { first: error, count: 0, events: [], mayBeStored };
    this.#unhandled.mayBeStored ||= mayBeStored;
    this.#unhandled.count += events.length;
    this.#unhandled.events.push(...events.slice(0, MAX_KEPT_EVENTS - this.#unhandled.events.length));
  }
}

/** A handler that throws, or whose promise is rejected, must stop neither the queue nor the process. */
async function callHandler(onError: (error: DeliveryError) => unknown, error: DeliveryError): Promise<void> {
  try {
    await onError(error);
  } catch (failure) {
    console.error(`docent: ${error.message}; onError failed too: ${messageOf(failure)}`);
  }
}

/** Returns a text such as "1 event" or "2 events". */
export function countEvents(count: number): string {
  return count === 1 ? "1 event" : `${count} events`;
}
