// The client: recommendations as its own methods, and all other calls grouped by what they act on.

import type * as api from "./generated/openapi.js";
import { ClusterResource, KeysResource } from "./resources/administration.js";
import { EventsResource, ItemsResource, SchemaResource, UsersResource } from "./resources/data.js";
import { ExperimentsResource } from "./resources/experiments.js";
import { ImportsResource } from "./resources/imports.js";
import { ScenariosResource } from "./resources/scenarios.js";
import { JobsResource, ModelsResource, SchedulesResource, StudiesResource } from "./resources/training.js";
import {
  RouteCaller,
  type HttpMethod,
  type PathFor,
  type QueryOf,
  type RequestParts,
  type ResponseOf,
} from "./routes.js";
import { HttpTransport, type CallOptions, type HttpOptions } from "./transport.js";

/** Where a cluster is and how to call it. */
export type ClientOptions = HttpOptions;

/**
 * A client for one Docent cluster. Requests and responses are the API's JSON objects, unchanged. A call that fails
 * throws a `DocentError` and is not retried, unless its own description says so.
 *
 * @example
 * const client = new DocentClient({ baseUrl: "http://127.0.0.1:7501" });
 * await client.events.send([{ user_id: "ada", item_id: "lamp", type: "purchase" }]);
 * const { items } = await client.recommend({ user_id: "ada", n: 10 });
 */
export class DocentClient {
  /** The address that the client calls, with its path prefix and without a final slash. */
  readonly baseUrl: string;
  readonly cluster: ClusterResource;
  readonly events: EventsResource;
  readonly experiments: ExperimentsResource;
  readonly imports: ImportsResource;
  readonly items: ItemsResource;
  readonly jobs: JobsResource;
  readonly keys: KeysResource;
  readonly models: ModelsResource;
  readonly scenarios: ScenariosResource;
  readonly schedules: SchedulesResource;
  readonly schema: SchemaResource;
  readonly studies: StudiesResource;
  readonly users: UsersResource;
  readonly #routes: RouteCaller;

  /** Makes no request. Throws a `TypeError` if the base URL is not an absolute HTTP or HTTPS URL. */
  constructor(options: ClientOptions) {
    const transport = new HttpTransport(options);
    const routes = new RouteCaller(transport);
    this.baseUrl = transport.baseUrl;
    this.cluster = new ClusterResource(routes);
    this.events = new EventsResource(routes);
    this.experiments = new ExperimentsResource(routes);
    this.imports = new ImportsResource(routes);
    this.items = new ItemsResource(routes);
    this.jobs = new JobsResource(routes);
    this.keys = new KeysResource(routes);
    this.models = new ModelsResource(routes);
    this.scenarios = new ScenariosResource(routes);
    this.schedules = new SchedulesResource(routes);
    this.schema = new SchemaResource(routes);
    this.studies = new StudiesResource(routes);
    this.users = new UsersResource(routes);
    this.#routes = routes;
  }

  /** Recommends items for a user, a basket or a session, or ranks a given list. `coverage` reports missing shards. */
  recommend(request: api.RecommendRequest, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#routes.json("post", "/v1/recommend", { body: request }, options);
  }

  /** Returns the items that are most similar to an item. */
  similar(
    itemId: string,
    query: QueryOf<"get", "/v1/items/{id}/similar"> = {},
    options?: CallOptions,
  ): Promise<api.RecommendResponse> {
    return this.#routes.json("get", "/v1/items/{id}/similar", { path: { id: itemId }, query }, options);
  }

  /** Returns the most popular items. This needs no model. */
  popular(query: QueryOf<"get", "/v1/popular"> = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#routes.json("get", "/v1/popular", { query }, options);
  }

  /**
   * Returns the list that a request would get, from any model version that can serve. Unlike `recommend`, it does not
   * count as shown and enrolls nobody in an experiment.
   */
  preview(request: api.PreviewRequest, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#routes.json("post", "/v1/recommend:preview", { body: request }, options);
  }

  /** Explains why an item is or is not in the list that a request would get. */
  explain(request: api.ExplainPreviewRequest, options?: CallOptions): Promise<api.Explanation> {
    return this.#routes.json("post", "/v1/explain", { body: request }, options);
  }

  /** Returns the roles of the client's key and the operations that they allow. */
  caller(options?: CallOptions): Promise<api.Caller> {
    return this.#routes.json("get", "/v1/caller", {}, options);
  }

  /** Returns the cluster's health, its live model, its amount of data and its recent traffic. */
  overview(options?: CallOptions): Promise<api.Overview> {
    return this.#routes.json("get", "/v1/overview", {}, options);
  }

  /** Checks a sample of the stored data for what would make recommendations worse. */
  dataQuality(options?: CallOptions): Promise<api.DataQualityReport> {
    return this.#routes.json("get", "/v1/data-quality", {}, options);
  }

  /**
   * Calls any JSON route of the API by its method and path template, including those without a method of their own.
   *
   * @example
   * await client.request("get", "/v1/users/{id}/buy-again", { path: { id: "ada" }, query: { n: 5 } });
   */
  request<Method extends HttpMethod, Path extends PathFor<Method>>(
    method: Method,
    template: Path,
    parts: RequestParts<Method, Path>,
    options?: CallOptions,
  ): Promise<ResponseOf<Method, Path>> {
    return this.#routes.json(method, template, parts, options);
  }
}
