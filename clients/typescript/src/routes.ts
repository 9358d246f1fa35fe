// Calls a route by its method and path template. The generated types check the parameters, the body and the response.

import { ApiError, DocentError } from "./errors.js";
import type { components, paths } from "./generated/openapi.js";
import { CallBudget, type CallDefaults, type CallOptions } from "./transport/budget.js";
import type { EncodedRequest, FailoverTransport, RetryPolicy } from "./transport/failover.js";

/** A node ends a write after ten seconds, unless it is configured otherwise. */
export const DEFAULT_ATTEMPT_TIMEOUT_MS = 12_000;

/**
 * The routes with `POST` that only read, or whose repetition changes nothing. `/v1/events` is idempotent only if all
 * events have ids, which `EventSender` ensures.
 */
const IDEMPOTENT_POSTS = new Set<string>([
  "/v1/collections",
  "/v1/collections/{name}:undrop",
  "/v1/experiments/{name}/roll-out",
  "/v1/experiments:plan",
  "/v1/explain",
  "/v1/imports:preview",
  "/v1/imports:undo",
  "/v1/imports:upload",
  "/v1/items",
  "/v1/items/{id}/users:check",
  "/v1/items/{id}:restore",
  "/v1/items/{id}:take-down",
  "/v1/model-uploads/{upload}/chunks",
  "/v1/model-uploads/{upload}:import",
  "/v1/recommend",
  "/v1/recommend:batch",
  "/v1/recommend:preview",
  "/v1/recommend:rows",
  "/v1/user-vectors",
  "/v1/users",
  "/v1/users/{id}/merge",
] satisfies PathFor<"post">[]);

/** Every type of the API, by its name in the OpenAPI document. */
export type Schemas = components["schemas"];

export type HttpMethod = "get" | "put" | "post" | "patch" | "delete";

/** The path templates that accept a method. */
export type PathFor<Method extends HttpMethod> = {
  [Path in keyof paths]: paths[Path][Method] extends { responses: unknown } ? Path : never;
}[keyof paths];

type Operation<Method extends HttpMethod, Path extends keyof paths> = NonNullable<paths[Path][Method]>;

type BodyPart<Op> = Op extends { requestBody: { content: { "application/json": infer Json } } }
  ? { body: Json }
  : Op extends { requestBody?: { content: { "application/json": infer Json } } }
    ? { body?: Json }
    : { body?: never };

/** The path parameters, the query parameters and the body of a route. */
export type RequestParts<Method extends HttpMethod, Path extends keyof paths> = Pick<
  Operation<Method, Path>["parameters"],
  "path" | "query"
> &
  BodyPart<Operation<Method, Path>>;

/** The query parameters of a route. */
export type QueryOf<Method extends HttpMethod, Path extends keyof paths> = NonNullable<
  Operation<Method, Path>["parameters"]["query"]
>;

/** The JSON body of a route's successful response. */
export type ResponseOf<Method extends HttpMethod, Path extends keyof paths> =
  Operation<Method, Path> extends { responses: { 200: { content: { "application/json": infer Json } } } }
    ? Json
    : never;

interface UntypedParts {
  path?: Record<string, string | number>;
  query?: Record<string, unknown>;
  body?: unknown;
}

/** Encodes requests for a transport and decodes their responses. */
export class RouteCaller {
  readonly #transport: FailoverTransport;
  readonly #defaults: CallDefaults;

  constructor(transport: FailoverTransport, defaults: CallDefaults) {
    this.#transport = transport;
    this.#defaults = defaults;
  }

  /** Starts the clock of a call. Requests that get the result as their options share its limits. */
  startCall(options: CallOptions = {}): CallBudget {
    return options instanceof CallBudget ? options : new CallBudget(options, this.#defaults);
  }

  /** Calls a route that responds with JSON. `policy` replaces what follows from the method and the path. */
  async json<Method extends HttpMethod, Path extends PathFor<Method>>(
    method: Method,
    template: Path,
    parts: RequestParts<Method, Path>,
    options?: CallOptions,
    policy?: Partial<RetryPolicy>,
  ): Promise<ResponseOf<Method, Path>> {
    const request = { ...encodeRequest(method, template, parts as UntypedParts), ...policy };
    const body = await this.#transport.send(request, this.startCall(options));
    try {
      return JSON.parse(body);
    } catch (cause) {
      throw new DocentError(`the response to ${template} is not JSON; check the address and any proxy`, { cause });
    }
  }

  /** Reads a route that responds with text. */
  async text<Path extends PathFor<"get">>(
    template: Path,
    parts: RequestParts<"get", Path>,
    options?: CallOptions,
  ): Promise<string> {
    return this.#transport.send(encodeRequest("get", template, parts as UntypedParts), this.startCall(options));
  }
}

/** Awaits a deletion. If a retry finds nothing because an earlier attempt got through, this returns `result`. */
export async function awaitDeletion<T>(deletion: Promise<T>, result: T): Promise<T> {
  try {
    return await deletion;
  } catch (error) {
    if (error instanceof ApiError && error.kind === "not_found" && error.isOutcomeUnknown) {
      return result;
    }
    throw error;
  }
}

/** A group of related calls, such as `client.items`. */
export abstract class Resource {
  protected readonly routes: RouteCaller;

  constructor(routes: RouteCaller) {
    this.routes = routes;
  }
}

function encodeRequest(method: HttpMethod, template: string, parts: UntypedParts): EncodedRequest {
  const path = template.replace(/\{(\w+)\}/g, (_, name: string) => encodePathSegment(name, parts.path?.[name]));
  const body = parts.body === undefined ? undefined : JSON.stringify(parts.body);
  return {
    method: method.toUpperCase(),
    target: path + encodeQuery(parts.query),
    body,
    isIdempotent: method !== "post" || IDEMPOTENT_POSTS.has(template),
    attemptTimeoutMs: DEFAULT_ATTEMPT_TIMEOUT_MS,
  };
}

function encodePathSegment(name: string, value: string | number | undefined): string {
  if (value === undefined || value === null || value === "") {
    throw new TypeError(`the path parameter ${name} must not be empty`);
  }
  // Unencoded, these segments would refer to another path.
  return value === "." || value === ".." ? "%2E".repeat(value.length) : encodeURIComponent(value);
}

function encodeQuery(query: Record<string, unknown> = {}): string {
  const pairs = [];
  for (const [name, value] of Object.entries(query)) {
    // A list repeats its parameter, and a missing value leaves it out.
    for (const element of [value ?? []].flat()) {
      pairs.push(`${encodeURIComponent(name)}=${encodeURIComponent(String(element))}`);
    }
  }
  return pairs.length === 0 ? "" : `?${pairs.join("&")}`;
}
