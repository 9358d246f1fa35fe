// The public interface of the package: the client, its errors, and every type of the API under its OpenAPI name.

export { DocentClient, type ClientOptions } from "./client.js";
export { ApiError, ConnectionError, DocentError, TimeoutError, type ErrorKind } from "./errors.js";
export type * from "./generated/openapi.js";
export type { QueryOf, RequestParts, ResponseOf, Schemas } from "./routes.js";
export type { CallOptions } from "./transport.js";
