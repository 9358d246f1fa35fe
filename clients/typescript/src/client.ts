// The client: recommendations as its own methods, and all other calls grouped by what they act on.

import { EventQueue, type QueueOptions } from "./events/queue.js";
import { EventSender } from "./events/sender.js";
import type * as api from "./generated/openapi.js";
import { webPlatform, type ConnectionOptions, type Platform } from "./platform.js";
import { ClusterResource, CollectionsResource, KeysResource } from "./resources/administration.js";
import { scanAudience, type AudienceOptions } from "./resources/audience.js";
import { ItemsResource, SchemaResource, UsersResource } from "./resources/data.js";
import { EventsResource } from "./resources/events.js";
import { ExperimentsResource } from "./resources/experiments.js";
import { ImportsResource } from "./resources/imports.js";
import { ListCaller } from "./resources/lists.js";
import { OrdersResource } from "./resources/orders.js";
import { ScenariosResource } from "./resources/scenarios.js";
import {
  JobsResource,
  ModelsResource,
  SchedulesResource,
  StudiesResource,
  type WaitOptions,
} from "./resources/training.js";
import {
  RouteCaller,
  type HttpMethod,
  type PathFor,
  type QueryOf,
  type RequestParts,
  type ResponseOf,
} from "./routes.js";
import { checkPositive, type CallOptions } from "./transport/budget.js";
import { Credentials, type CredentialOptions } from "./transport/credentials.js";
import { FailoverTransport } from "./transport/failover.js";
import type { HttpClient } from "./transport/http.js";
import { NodePool, parseNodeAddress } from "./transport/nodes.js";

/** The first node of `docent up`. */
const DEFAULT_NODE = "127.0.0.1:7501";
const DEFAULT_TIMEOUT_MS = 30_000;

/** Where a cluster is and how to call it. */
export interface ClientOptions extends CredentialOptions, ConnectionOptions, QueueOptions {
  /**
   * The addresses of nodes or proxies, as a list or separated by commas. Each is a URL with any path prefix, or
   * `HOST:PORT`, which means TLS unless the host is on loopback and no CA is given. Default: in Node.js the variable
   * `DOCENT_NODES`, and otherwise `127.0.0.1:7501`.
   */
  nodes?: string | URL | readonly (string | URL)[] | undefined;
  /**
   * The collection in which all calls act. Default: in Node.js the variable `DOCENT_COLLECTION`, and otherwise the
   * key's own collection or `default`.
   */
  collection?: string | undefined;
  /** The time limit for a call with all of its retries, in milliseconds. Default: 30 seconds. */
  timeoutMs?: number | undefined;
  /** The most attempts of one call; 1 turns retries off. By default only `timeoutMs` limits them. */
  maxAttempts?: number | undefined;
}

const OPTION_NAMES = Object.keys({
  apiKey: true,
  batchSize: true,
  ca: true,
  collection: true,
  fetch: true,
  flushIntervalMs: true,
  maxAttempts: true,
  maxQueuedEvents: true,
  maxRetryMs: true,
  nodes: true,
  onError: true,
  timeoutMs: true,
  userToken: true,
} satisfies Record<keyof ClientOptions, true>);

/** The options of a list whose kind and items are given by the method that requests it. */
export type ListRequest = Omit<api.RecommendRequest, "list" | "item_ids" | "events">;

/**
 * A client for one Docent cluster. Requests and responses are the API's JSON objects. A call goes to the least busy
 * node, and is repeated on another one if that is safe. If it still fails, it throws a `DocentError`.
 *
 * @example
 * const client = new DocentClient({ nodes: ["127.0.0.1:7501", "127.0.0.1:7502"] });
 * client.events.track({ user_id: "ada", item_id: "lamp", type: "purchase" });
 * const { items } = await client.recommend({ user_id: "ada", n: 10 });
 * await client.close();
 */
export class DocentClient {
  /** The URLs of the nodes, each with its path prefix and without a final slash. */
  readonly nodes: readonly string[];
  readonly cluster: ClusterResource;
  readonly collections: CollectionsResource;
  readonly events: EventsResource;
  readonly experiments: ExperimentsResource;
  readonly imports: ImportsResource;
  readonly items: ItemsResource;
  readonly jobs: JobsResource;
  readonly keys: KeysResource;
  readonly models: ModelsResource;
  readonly orders: OrdersResource;
  readonly scenarios: ScenariosResource;
  readonly schedules: SchedulesResource;
  readonly schema: SchemaResource;
  readonly studies: StudiesResource;
  readonly users: UsersResource;
  readonly #credentials: Credentials;
  readonly #http: HttpClient;
  readonly #lists: ListCaller;
  readonly #queue: EventQueue;
  readonly #routes: RouteCaller;

  /**
   * Makes no request. Throws a `TypeError` or a `RangeError` for an invalid option. The package's entry point for
   * Node.js supplies `platform`.
   */
  constructor(options: ClientOptions = {}, platform: Platform = webPlatform) {
    checkOptionNames(options);
    const defaults = {
      timeoutMs: checkPositive("timeoutMs", options.timeoutMs ?? DEFAULT_TIMEOUT_MS),
      maxAttempts: checkPositive("maxAttempts", options.maxAttempts ?? Infinity),
    };
    const collection = options.collection ?? platform.readVariable("DOCENT_COLLECTION");
    if (collection === "") {
      throw new TypeError("the name of the collection must not be empty");
    }
    this.#http = platform.createHttpClient(options);
    this.#credentials = new Credentials(options, platform);
    const addresses = listAddresses(options.nodes ?? platform.readVariable("DOCENT_NODES") ?? DEFAULT_NODE);
    const pool = new NodePool(addresses.map((address) => parseNodeAddress(address, this.#http.hasPrivateCa)));
    this.nodes = pool.nodes.map((node) => node.url);

    const routes = new RouteCaller(new FailoverTransport(pool, this.#http, this.#credentials, collection), defaults);
    const sender = new EventSender(routes, this.#credentials, platform);
    this.#queue = new EventQueue(sender, platform, { ...options, ...defaults, nodeCount: this.nodes.length });
    this.#lists = new ListCaller(routes);
    this.cluster = new ClusterResource(routes);
    this.collections = new CollectionsResource(routes);
    this.events = new EventsResource(routes, sender, this.#queue);
    this.experiments = new ExperimentsResource(routes);
    this.imports = new ImportsResource(routes);
    this.items = new ItemsResource(routes);
    this.jobs = new JobsResource(routes);
    this.keys = new KeysResource(routes);
    this.models = new ModelsResource(routes);
    this.orders = new OrdersResource(routes);
    this.scenarios = new ScenariosResource(routes);
    this.schedules = new SchedulesResource(routes);
    this.schema = new SchemaResource(routes);
    this.studies = new StudiesResource(routes);
    this.users = new UsersResource(routes);
    this.#routes = routes;
  }

  /** Recommends items for a user, a basket or a session, or ranks a given list. `coverage` reports missing shards. */
  recommend(request: api.RecommendRequest, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#lists.one(request, options);
  }

  /** Returns the items that are most similar to an item. With a `user_id`, they are ordered by that user's taste. */
  similar(itemId: api.Id, request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "similar", item_ids: [itemId] }, options);
  }

  /** Returns the items that are bought in the same order as an item or as a cart. */
  boughtTogether(
    itemIds: api.Id | readonly api.Id[],
    request: ListRequest = {},
    options?: CallOptions,
  ): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "bought_together", item_ids: [itemIds].flat() }, options);
  }

  /** Returns the items that a user has bought and may want again. */
  buyAgain(userId: api.Id, request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "buy_again", user_id: userId }, options);
  }

  /** Returns the items that a user has opened, newest first. */
  recentlyViewed(userId: api.Id, request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "recently_viewed", user_id: userId }, options);
  }

  /** Returns the list `continue`: what a user has begun and not finished, each item with its `progress`. */
  unfinished(userId: api.Id, request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "continue", user_id: userId }, options);
  }

  /** Returns the items that are similar to one of a user's recent ones, which is the response's `source_item`. */
  becauseYouViewed(userId: api.Id, request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "because_you_viewed", user_id: userId }, options);
  }

  /** Returns the items that were published last. This needs no model. */
  latest(request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "latest" }, options);
  }

  /** Returns the most popular items. This needs no model. */
  popular(request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "popular" }, options);
  }

  /** Returns the items whose likes are rising most. This needs no model. */
  trending(request: ListRequest = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.recommend({ ...request, list: "trending" }, options);
  }

  /** Returns items to ask a new user about. */
  onboarding(query: QueryOf<"get", "/v1/onboarding"> = {}, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#lists.onboarding(query, options);
  }

  /** Serves up to 100 requests in one call. Each result has an `answer`, or an `error` that retries did not cure. */
  recommendBatch(requests: api.RecommendRequest[], options?: CallOptions): Promise<api.RecommendBatchResponse> {
    return this.#lists.batch(requests, options);
  }

  /** Fills up to 10 rows of a page without an item twice. Each result has an `answer` or an `error`. */
  recommendRows(page: api.RecommendRowsRequest, options?: CallOptions): Promise<api.RecommendBatchResponse> {
    return this.#lists.rows(page, options);
  }

  /** Scans all users, and returns those who should hear of an item, best first. The limits apply to each request. */
  audience(itemId: string, options: AudienceOptions = {}): Promise<api.AudienceResponse> {
    return scanAudience(this.#routes, itemId, options);
  }

  /** Trains a model and waits for it, as `jobs.start` and `jobs.wait` do. */
  async train(settings: api.TrainSettings = {}, options: WaitOptions = {}): Promise<api.Model> {
    const job = await this.jobs.start(settings, { signal: options.signal });
    return this.jobs.wait(job.id, options);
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

  /** Returns what lists have earned, by scenario, item or day. `warnings` says what is missing. */
  results(query: QueryOf<"get", "/v1/results"> = {}, options?: CallOptions): Promise<api.ResultsReport> {
    return this.#routes.json("get", "/v1/results", { query }, options);
  }

  /** Returns the rows of `results` as CSV. Throws if a shard stays missing. */
  resultsCsv(query: QueryOf<"get", "/v1/results.csv"> = {}, options?: CallOptions): Promise<string> {
    return this.#routes.text("/v1/results.csv", { query }, options);
  }

  /** Checks a sample of the stored data for what would make recommendations worse. */
  dataQuality(options?: CallOptions): Promise<api.DataQualityReport> {
    return this.#routes.json("get", "/v1/data-quality", {}, options);
  }

  /**
   * Calls any JSON route of the API by its method and path template, including those without a method of their own.
   * It fails over like any other call, but adds no event ids and no session token.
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

  /**
   * Sends the queued events and closes idle connections. `events.track` throws afterwards. Events that are not
   * confirmed within the timeout are dropped: they go to `onError`, and without one this throws a `DeliveryError`.
   */
  async close(options: CallOptions = {}): Promise<void> {
    try {
      await this.#queue.close(options);
    } finally {
      this.#credentials.close();
      this.#http.close();
    }
  }
}

/** A misspelled option would otherwise leave the client with a default, such as the address of another cluster. */
function checkOptionNames(options: ClientOptions): void {
  if (typeof options !== "object" || Array.isArray(options)) {
    throw new TypeError("the client takes an object of options, such as { nodes, apiKey }");
  }
  const unknownName = Object.keys(options).find((name) => !OPTION_NAMES.includes(name));
  if (unknownName !== undefined) {
    throw new TypeError(`there is no option ${unknownName}; the options are ${OPTION_NAMES.join(", ")}`);
  }
}

function listAddresses(nodes: NonNullable<ClientOptions["nodes"]>): readonly (string | URL)[] {
  if (typeof nodes === "string") {
    return nodes.split(",").filter((address) => address.trim() !== "");
  }
  return nodes instanceof URL ? [nodes] : nodes;
}
