// Delivers a request to some node of the cluster, and repeats it where that is safe. It knows no routes.

import { ApiError, DocentError, errorFromResponse, isTransient, TimeoutError, TlsError } from "../errors.js";
import { withTimeLimit, type CallBudget } from "./budget.js";
import type { Credentials } from "./credentials.js";
import type { HttpClient, HttpRequest, HttpResponse } from "./http.js";
import type { ClusterNode, NodePool } from "./nodes.js";
import { RequestSlots } from "./slots.js";

const PROBE_TIMEOUT_MS = 2000;

/** How a request may be sent. */
export interface RetryPolicy {
  /** Whether applying the request twice has the same effect as applying it once. */
  isIdempotent: boolean;
  /** How long a healthy node can take. After that, an idempotent request is sent to another node. */
  attemptTimeoutMs: number;
  /** Whether a browser should complete the request even if its page is closed. */
  shouldOutlivePage?: boolean;
}

/** A request that can be sent to any node, and more than once. */
export type EncodedRequest = Pick<HttpRequest, "method" | "target" | "body"> & RetryPolicy;

export class FailoverTransport {
  readonly #pool: NodePool;
  readonly #http: HttpClient;
  readonly #credentials: Credentials;
  readonly #collection: string | undefined;
  readonly #slots = new RequestSlots();

  constructor(pool: NodePool, http: HttpClient, credentials: Credentials, collection: string | undefined) {
    this.#pool = pool;
    this.#http = http;
    this.#credentials = credentials;
    this.#collection = collection;
  }

  /** Returns the body of a successful response. Throws a `DocentError`, or the reason of an aborted signal. */
  async send(request: EncodedRequest, budget: CallBudget): Promise<string> {
    budget.signal?.throwIfAborted();
    await this.#slots.acquire(budget);
    try {
      this.#probeSuspectNodes();
      return await this.#sendWithRetries(request, budget);
    } finally {
      this.#slots.release();
    }
  }

  async #sendWithRetries(request: EncodedRequest, budget: CallBudget): Promise<string> {
    const history = new AttemptHistory(this.#pool.nodes.length);
    for (;;) {
      const credential = await this.#credentials.get(budget);
      const node = this.#pool.pick(history.triedNodes);
      history.triedNodes.add(node);
      try {
        const body = await node.whileInFlight(this.#attempt(node, request, credential, budget, history));
        node.recordSuccess();
        return body;
      } catch (error) {
        if (!(error instanceof DocentError)) {
          throw error;
        }
        history.recordFailure(node, error);
        if (isFaultOfNode(error, budget)) {
          node.recordFailure();
        }
        if (isUnauthenticated(error) && !history.hasRenewedToken && this.#credentials.discard(credential)) {
          history.hasRenewedToken = true;
          history.triedNodes.delete(node);
        } else if (!(await prepareRetry(error, request, budget, history))) {
          throw history.finalError(error);
        }
      }
    }
  }

  async #attempt(
    node: ClusterNode,
    request: EncodedRequest,
    credential: string | undefined,
    budget: CallBudget,
    history: AttemptHistory,
  ): Promise<string> {
    budget.countAttempt();
    // While another node could be tried, half of the time is kept for it.
    const canFailOver = history.hasUntriedNode && budget.canRetry;
    const availableMs = canFailOver ? budget.remainingMs / 2 : budget.remainingMs;
    // The limit doubles with each timeout, so that a request that is slow on every node still succeeds.
    const growth = 2 ** history.timeoutCount;

    if (!request.isIdempotent && this.#pool.nodes.length > 1) {
      await this.#requireResponsive(node, Math.min(PROBE_TIMEOUT_MS * growth, availableMs), budget.signal);
    }
    const isRepeatable = request.isIdempotent && budget.canRetry;
    const limitMs = isRepeatable ? Math.min(request.attemptTimeoutMs * growth, availableMs) : budget.remainingMs;

    const headers: Record<string, string> = {};
    if (credential !== undefined) {
      headers["Authorization"] = `Bearer ${credential}`;
    }
    if (this.#collection !== undefined) {
      headers["Docent-Collection"] = encodeURIComponent(this.#collection);
    }
    if (request.body !== undefined) {
      headers["Content-Type"] = "application/json";
    }
    const response = await this.#exchange({ ...request, nodeUrl: node.url, headers }, limitMs, budget.signal);
    if (response.status < 200 || response.status > 299) {
      throw errorFromResponse(response.status, response.body, response.retryAfter);
    }
    return response.body;
  }

  /** The kernel accepts connections for a process that hangs. A request that was sent there could not be repeated. */
  async #requireResponsive(node: ClusterNode, limitMs: number, signal: AbortSignal | undefined): Promise<void> {
    try {
      const response = await this.#exchange(probeRequest(node, "/healthz"), limitMs, signal);
      if (response.status >= 500) {
        throw errorFromResponse(response.status, response.body, response.retryAfter);
      }
    } catch (error) {
      if (error instanceof DocentError) {
        error.isOutcomeUnknown = false;
      }
      throw error;
    }
  }

  /** Finds out in the background whether failed nodes are back, so that no caller waits for one that still hangs. */
  #probeSuspectNodes(): void {
    if (this.#pool.nodes.length > 1) {
      for (const node of this.#pool.nodes) {
        node.probeIfDue(() => this.#isReady(node));
      }
    }
  }

  async #isReady(node: ClusterNode): Promise<boolean> {
    try {
      const { status } = await this.#exchange(probeRequest(node, "/readyz"), PROBE_TIMEOUT_MS, undefined);
      // A proxy may not forward this path. The next call then shows whether the node is back.
      return status < 500;
    } catch {
      return false;
    }
  }

  #exchange(request: HttpRequest, limitMs: number, signal: AbortSignal | undefined): Promise<HttpResponse> {
    return withTimeLimit(limitMs, signal, async (limitedSignal) => {
      try {
        return await this.#http.send(request, limitedSignal);
      } catch (error) {
        signal?.throwIfAborted();
        if (!limitedSignal.aborted || !(error instanceof DocentError)) {
          throw error;
        }
        const timeout = new TimeoutError(`${request.nodeUrl} did not respond within ${Math.round(limitMs)} ms`);
        timeout.isOutcomeUnknown = error.isOutcomeUnknown;
        throw timeout;
      }
    });
  }
}

/** What the attempts to send one request have shown so far. */
class AttemptHistory {
  /** The nodes of the current round, in which each is tried once. */
  readonly triedNodes = new Set<ClusterNode>();
  timeoutCount = 0;
  hasRenewedToken = false;
  readonly #nodeCount: number;
  readonly #lastErrors = new Map<ClusterNode, DocentError>();
  #isOutcomeUnknown = false;

  constructor(nodeCount: number) {
    this.#nodeCount = nodeCount;
  }

  get hasUntriedNode(): boolean {
    return this.triedNodes.size < this.#nodeCount;
  }

  get hasTlsFailedEverywhere(): boolean {
    const tlsErrors = [...this.#lastErrors.values()].filter((error) => error instanceof TlsError);
    return tlsErrors.length === this.#nodeCount;
  }

  recordFailure(node: ClusterNode, error: DocentError): void {
    this.#lastErrors.set(node, error);
    this.#isOutcomeUnknown ||= error.isOutcomeUnknown;
    if (error instanceof TimeoutError) {
      this.timeoutCount++;
    }
  }

  /** Completes the last error with what happened on the other nodes. */
  finalError(lastError: DocentError): DocentError {
    if (isTransient(lastError)) {
      const messages = new Set([lastError, ...this.#lastErrors.values()].map((error) => error.message));
      lastError.message = [...messages].join("; ");
    }
    lastError.isOutcomeUnknown = this.#isOutcomeUnknown;
    return lastError;
  }
}

/** Returns whether another attempt should follow, after waiting for as long as it should be delayed. */
async function prepareRetry(
  error: DocentError,
  request: EncodedRequest,
  budget: CallBudget,
  history: AttemptHistory,
): Promise<boolean> {
  const couldSucceed = error instanceof TlsError ? !history.hasTlsFailedEverywhere : isTransient(error);
  const isSafe = request.isIdempotent || !error.isOutcomeUnknown;
  if (!couldSucceed || !isSafe) {
    return false;
  }

  const requestedMs = error instanceof ApiError ? error.retryAfterMs : undefined;
  if (!history.hasUntriedNode) {
    history.triedNodes.clear();
    return budget.backOff(requestedMs);
  }
  if (requestedMs !== undefined) {
    // If the call cannot wait that long, the other nodes are still worth a try.
    await budget.backOff(requestedMs);
  }
  return budget.canRetry;
}

/** Returns whether later calls should avoid the node. A short `retry_after_ms` means that no other would do better. */
function isFaultOfNode(error: DocentError, budget: CallBudget): boolean {
  if (!(error instanceof ApiError)) {
    return true;
  }
  const isWorthWaiting = error.retryAfterMs !== undefined && error.retryAfterMs < budget.remainingMs;
  return error.status >= 502 && !isWorthWaiting;
}

function isUnauthenticated(error: DocentError): boolean {
  return error instanceof ApiError && error.kind === "unauthenticated";
}

function probeRequest(node: ClusterNode, target: string): HttpRequest {
  return { nodeUrl: node.url, method: "GET", target, headers: {}, isProbe: true };
}
