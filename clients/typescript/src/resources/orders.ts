// The calls that store and read orders.

import { ApiError, DocentError, isTransientKind } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { Resource } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** An order as the API takes it. Its own times may be dates. */
export type OrderInput = Omit<api.Order, "timestamp" | "updated_at"> & {
  timestamp?: api.Order["timestamp"] | Date;
  updated_at?: api.Order["updated_at"] | Date;
};

/** A shop's orders. Each counts once, however often and in whichever way it arrives. */
export class OrdersResource extends Resource {
  /**
   * Stores an order as it is now, and returns its outcome, such as `added`, `changed` or `unchanged`. Send it again
   * whenever it changes. Throws an `ApiError` if it is rejected, and a `TypeError` for a number that is not finite.
   *
   * @example
   * await client.orders.send({
   *   order_id: "1042", user_id: "ada", timestamp: new Date(), currency: "EUR",
   *   lines: [{ item_id: "sencha", quantity: 2, paid: 18 }],
   * });
   */
  async send(order: OrderInput, options?: CallOptions): Promise<string> {
    const body: api.IngestOrdersRequest = { orders: [JSON.parse(JSON.stringify(order, refuseNonFinite))] };
    const budget = this.routes.startCall(options);
    for (;;) {
      const response = await this.routes.json("post", "/v1/orders", { body }, budget, { isIdempotent: true });
      const result = response?.results?.[0];
      if (result === undefined) {
        throw new DocentError("the response lacks the outcome of the order; check the address and any proxy");
      }
      if (!result.error) {
        return result.outcome;
      }
      const isTransient = isTransientKind(result.error.kind);
      if (!isTransient || !(await budget.backOff(result.error.retry_after_ms ?? 0))) {
        const error = new ApiError(200, result.error);
        error.isOutcomeUnknown = isTransient;
        throw error;
      }
    }
  }

  /** Returns the lines and refunds of an order. A guest's order is that of the user `session:ORDER_ID`. */
  get(userId: string, orderId: string, options?: CallOptions): Promise<api.StoredOrder> {
    const path = { id: userId, order_id: orderId };
    return this.routes.json("get", "/v1/users/{id}/orders/{order_id}", { path }, options);
  }
}

/** JSON would turn such a number or date into null, and the order would be stored without it. */
function refuseNonFinite(this: Record<string, unknown>, field: string, value: unknown): unknown {
  const original = this[field];
  if ((typeof original === "number" || original instanceof Date) && !Number.isFinite(Number(original))) {
    throw new TypeError(`the ${field} of an order is ${original}; it must be a finite number or a valid date`);
  }
  return value;
}
