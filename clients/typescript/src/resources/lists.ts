// Requests lists of items. It carries the session token from one response to the next request, and repeats the entries
// of a batch that failed for a passing reason.

import { withIndex } from "../batches.js";
import { ApiError, isTransient, isTransientKind } from "../errors.js";
import type * as api from "../generated/openapi.js";
import type { QueryOf, RouteCaller } from "../routes.js";
import type { CallBudget, CallOptions } from "../transport/budget.js";
import type { RetryPolicy } from "../transport/failover.js";

/** The deadline of a list whose request has none, unless the nodes are configured otherwise. */
const DEFAULT_DEADLINE_MS = 2000;
/** The time for the network, beyond a list's deadline. */
const DEADLINE_MARGIN_MS = 1000;

/** A session token, and the model version of the response that had it. */
interface Session {
  token: string;
  version: number;
}

export class ListCaller {
  readonly #routes: RouteCaller;
  /** One token serves all users, because a node uses it only to wait for a model activation that it has missed. */
  #session: Session | undefined;

  constructor(routes: RouteCaller) {
    this.#routes = routes;
  }

  async one(request: api.RecommendRequest, options?: CallOptions): Promise<api.RecommendResponse> {
    const budget = this.#routes.startCall(options);
    const sent = this.#session;
    const body = withSession(request, sent);
    try {
      const response = await this.#routes.json("post", "/v1/recommend", { body }, budget, policyFor([request]));
      this.#remember(response, sent);
      return response;
    } catch (error) {
      if (error instanceof ApiError && body !== request && this.#forgetIfRefused(error, sent)) {
        return this.one(request, budget);
      }
      throw error;
    }
  }

  onboarding(query: QueryOf<"get", "/v1/onboarding">, options?: CallOptions): Promise<api.RecommendResponse> {
    return this.#routes.json("get", "/v1/onboarding", { query }, options, policyFor([query]));
  }

  async batch(requests: api.RecommendRequest[], options?: CallOptions): Promise<api.RecommendBatchResponse> {
    const budget = this.#routes.startCall(options);
    const hasOwnSession = requests.map((request) => request.session !== undefined);
    const results = await this.#callWithRetries(hasOwnSession, budget, async (indexes, session) => {
      const queries = indexes.map((index) => withSession(requests[index]!, session));
      const parts = { body: { queries } };
      const response = await this.#routes.json("post", "/v1/recommend:batch", parts, budget, policyFor(queries));
      return new Map(response.results.map((result, offset) => [indexes[offset]!, result]));
    });
    return { results };
  }

  async rows(page: api.RecommendRowsRequest, options?: CallOptions): Promise<api.RecommendBatchResponse> {
    const budget = this.#routes.startCall(options);
    const hasOwnSession = page.rows.map((row) => row.session !== undefined || page.session !== undefined);
    // Each row depends on those above it, so a retry requests the whole page.
    const results = await this.#callWithRetries(hasOwnSession, budget, async (_, session) => {
      const parts = { body: withSession(page, session) };
      const response = await this.#routes.json("post", "/v1/recommend:rows", parts, budget, policyFor([page]));
      return new Map(response.results.entries());
    });
    return { results };
  }

  /**
   * Calls `request`, which returns results by their index, until none has a passing error or the time is up.
   * `hasOwnSession` says for each list whether the caller has set its session token.
   */
  async #callWithRetries(
    hasOwnSession: boolean[],
    budget: CallBudget,
    request: (indexes: number[], session: Session | undefined) => Promise<Map<number, api.RecommendResult>>,
  ): Promise<api.RecommendResult[]> {
    const results: api.RecommendResult[] = [];
    let indexes = [...hasOwnSession.keys()];
    for (;;) {
      const sent = this.#session;
      let newResults: Map<number, api.RecommendResult>;
      try {
        newResults = await request(indexes, sent);
      } catch (error) {
        // The answers of an earlier attempt are worth more than the error of a retry.
        if (results.length > 0 && isTransient(error)) {
          return results;
        }
        throw error;
      }

      indexes = [];
      let requestedDelayMs = 0;
      for (const [index, result] of newResults) {
        results[index] = result;
        const { answer, error } = result;
        if (answer) {
          this.#remember(answer, sent);
        }
        if (error?.field && /^queries\[/.test(error.field)) {
          error.field = withIndex(error.field, index);
        }
        const carried = hasOwnSession[index] ? undefined : sent;
        if (error && (isTransientKind(error.kind) || this.#forgetIfRefused(error, carried))) {
          indexes.push(index);
          requestedDelayMs = Math.max(requestedDelayMs, error.retry_after_ms ?? 0);
        }
      }
      if (indexes.length === 0 || !(await budget.backOff(requestedDelayMs))) {
        return results;
      }
    }
  }

  /**
   * Keeps a response's token. Responses to concurrent requests arrive in any order, so one whose request carried an
   * older token replaces the current one only if it shows a change of the model.
   */
  #remember(response: api.RecommendResponse, sent: Session | undefined): void {
    const version = response.model?.version;
    if (sent === this.#session || (sent && version !== sent.version)) {
      this.#session = { token: response.session, version };
    }
  }

  /**
   * Forgets the token if the error says that it is invalid, as after the cluster has changed to another format.
   * Returns whether it did.
   */
  #forgetIfRefused(error: ApiError | api.ErrorDetail, sent: Session | undefined): boolean {
    const isRefused = sent !== undefined && error.kind === "invalid" && /(^|\.)session$/.test(error.field ?? "");
    if (isRefused) {
      this.#session = undefined;
    }
    return isRefused;
  }
}

/** Adds the session token to a request, unless it has one of the caller's. */
function withSession<T extends { session?: string | null }>(request: T, session: Session | undefined): T {
  return session && request.session === undefined ? { ...request, session: session.token } : request;
}

function policyFor(requests: { deadline_ms?: number }[]): Partial<RetryPolicy> {
  const deadlinesMs = requests.map((request) => request.deadline_ms || DEFAULT_DEADLINE_MS);
  return { attemptTimeoutMs: Math.max(0, ...deadlinesMs) + DEADLINE_MARGIN_MS };
}
