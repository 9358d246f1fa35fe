// The public interface of the package: the client, its errors, and every type of the API under its OpenAPI name.
// Node.js gets the same interface from `node.ts`. Nothing that is imported here may depend on Node.js.

export { DocentClient, type ClientOptions, type ListRequest } from "./client.js";
export {
  ApiError,
  ConnectionError,
  DeliveryError,
  DocentError,
  TimeoutError,
  TlsError,
  type ErrorKind,
} from "./errors.js";
export type { QueueCounts } from "./events/queue.js";
export type { EventInput, SendOptions } from "./events/sender.js";
export type * from "./generated/openapi.js";
export type { AudienceOptions } from "./resources/audience.js";
export type { OrderInput } from "./resources/orders.js";
export type { ScenarioEditOptions } from "./resources/scenarios.js";
export type { RollbackOptions, WaitOptions } from "./resources/training.js";
export type { QueryOf, RequestParts, ResponseOf, Schemas } from "./routes.js";
export type { CallOptions } from "./transport/budget.js";
