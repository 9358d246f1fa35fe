// Limits the number of requests that a client has in flight.

import { TimeoutError } from "../errors.js";
import { waitAtMost, type CallBudget } from "./budget.js";

/** This is half of the queries that one node serves at a time by default. */
const MAX_REQUESTS_IN_FLIGHT = 128;

/**
 * A semaphore whose waiters are served in order. Calls wait here, before a node is chosen and its attempt is timed.
 * If they waited for a connection instead, a burst would look like a hung node, and its retries would add to the burst.
 */
export class RequestSlots {
  #freeCount = MAX_REQUESTS_IN_FLIGHT;
  readonly #waiters = new Set<() => void>();

  /** Takes a slot, which the caller must `release`. Throws a `TimeoutError` if none is free within the budget. */
  async acquire(budget: CallBudget): Promise<void> {
    if (this.#freeCount > 0) {
      this.#freeCount--;
      return;
    }
    const { promise: granted, resolve } = Promise.withResolvers<true>();
    const waiter = () => resolve(true);
    this.#waiters.add(waiter);
    try {
      if (!(await waitAtMost(granted, budget.remainingMs, budget.signal))) {
        const reason = `${MAX_REQUESTS_IN_FLIGHT} other requests of this client were in flight`;
        throw new TimeoutError(`the request was not sent within ${budget.timeoutMs} ms, because ${reason}`);
      }
    } catch (error) {
      // The slot may have been granted just as the wait ended.
      if (!this.#waiters.delete(waiter)) {
        this.release();
      }
      throw error;
    }
  }

  release(): void {
    const [waiter] = this.#waiters;
    if (waiter) {
      this.#waiters.delete(waiter);
      waiter();
    } else {
      this.#freeCount++;
    }
  }
}
