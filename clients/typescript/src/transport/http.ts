// One HTTP exchange with one node, and its implementation with `fetch`.

import { ConnectionError } from "../errors.js";
import { isPage } from "../page.js";

export interface HttpRequest {
  /** The node's URL with any path prefix, and without a final slash. */
  nodeUrl: string;
  method: string;
  /** The percent-encoded path and query string, such as `/v1/items/a%2Fb?n=3`. */
  target: string;
  headers: Record<string, string>;
  body?: string | undefined;
  /** Whether a browser should complete the request even if its page is closed. */
  shouldOutlivePage?: boolean | undefined;
  /** Whether the request only tests that the node responds. A page then gets the status 0 from another origin. */
  isProbe?: boolean;
}

export interface HttpResponse {
  status: number;
  retryAfter: string | undefined;
  body: string;
}

/** Sends single requests. It neither retries nor follows redirects. */
export interface HttpClient {
  /** Whether it trusts other CAs than the usual ones. */
  readonly hasPrivateCa: boolean;
  /** Returns a response of any status. Throws a `ConnectionError` without one, also after `signal` was aborted. */
  send(request: HttpRequest, signal: AbortSignal): Promise<HttpResponse>;
  /** Closes the idle connections. */
  close(): void;
}

/** Matches a path with the segment `.` or `..`, which `routes.ts` has percent-encoded. */
const DOT_SEGMENT = /^[^?]*\/(%2E){1,2}(\/|\?|$)/;

export class FetchHttpClient implements HttpClient {
  readonly hasPrivateCa = false;
  readonly #fetch: typeof fetch | undefined;

  /** Without `customFetch`, each request uses the global `fetch` of that moment. */
  constructor(customFetch: typeof fetch | undefined) {
    this.#fetch = customFetch;
  }

  async send(request: HttpRequest, signal: AbortSignal): Promise<HttpResponse> {
    // URL parsers remove these segments even if they are percent-encoded, so another route would be called.
    if (DOT_SEGMENT.test(request.target)) {
      throw new TypeError('fetch cannot put the ids "." and ".." into a path');
    }
    // The health checks are not open to other origins. Browsers allow such a request only if it follows redirects.
    const isOpaque = request.isProbe && isPage();
    const fetchResponse = this.#fetch ?? fetch;
    try {
      const response = await fetchResponse(request.nodeUrl + request.target, {
        method: request.method,
        headers: request.headers,
        body: request.body ?? null,
        signal,
        ...(isOpaque ? { mode: "no-cors" } : { redirect: "manual" }),
        ...(request.shouldOutlivePage && { keepalive: true }),
      });
      const retryAfter = response.headers.get("Retry-After") ?? undefined;
      return { status: response.status, retryAfter, body: await response.text() };
    } catch (cause) {
      const error = new ConnectionError(`cannot reach ${request.nodeUrl}`, { cause });
      // `fetch` does not say whether the request was sent.
      error.isOutcomeUnknown = true;
      throw error;
    }
  }

  close(): void {}
}
