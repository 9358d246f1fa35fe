// Calls a route by its method and path template. The generated types check the parameters, the body and the response.

import { DocentError } from "./errors.js";
import type { components, paths } from "./generated/openapi.js";
import type { CallOptions, EncodedRequest, Transport } from "./transport.js";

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
  readonly #transport: Transport;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Calls a route that responds with JSON. */
  async json<Method extends HttpMethod, Path extends PathFor<Method>>(
    method: Method,
    template: Path,
    parts: RequestParts<Method, Path>,
    options: CallOptions = {},
  ): Promise<ResponseOf<Method, Path>> {
    const request = encodeRequest(method, template, parts as UntypedParts);
    const body = await this.#transport.send(request, options);
    try {
      return JSON.parse(body);
    } catch (cause) {
      throw new DocentError(`the response to ${template} is not JSON; check the address and any proxy`, { cause });
    }
  }

  /** Reads a route that responds with text. */
  text(template: PathFor<"get">, options: CallOptions = {}): Promise<string> {
    return this.#transport.send(encodeRequest("get", template, {}), options);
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
  return { method: method.toUpperCase(), target: path + encodeQuery(parts.query), body };
}

function encodePathSegment(name: string, value: string | number | undefined): string {
  // URL parsers remove the segments `.` and `..` even if they are percent-encoded, so another route would be called.
  if (value === undefined || value === "" || value === "." || value === "..") {
    throw new TypeError(`the path parameter ${name} must not be empty, "." or ".."`);
  }
  return encodeURIComponent(value);
}

function encodeQuery(query: Record<string, unknown> = {}): string {
  const pairs = [];
  for (const [name, value] of Object.entries(query)) {
    // A list repeats its parameter, and a missing value leaves it out.
    for (const element of [value ?? []].flat()) {
      pairs.push(`${name}=${encodeURIComponent(String(element))}`);
    }
  }
  return pairs.length === 0 ? "" : `?${pairs.join("&")}`;
}
