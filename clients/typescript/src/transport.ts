// Carries an encoded request to one node and returns the response's body. It knows no routes and no JSON types, so
// behaviour that applies to all calls, such as retries, belongs in a `Transport` that wraps others.

import { ConnectionError, errorFromResponse, TimeoutError } from "./errors.js";

const DEFAULT_TIMEOUT_MS = 30_000;

/** Options that every call accepts as its last argument. */
export interface CallOptions {
  /** Aborts the call, which then rejects with the signal's reason. A write may still be applied. */
  signal?: AbortSignal | undefined;
  /** Replaces the client's timeout for this call, in milliseconds. */
  timeoutMs?: number | undefined;
}

/** A request that can be sent to any node, and more than once. */
export interface EncodedRequest {
  method: string;
  /** The percent-encoded path and query string, such as `/v1/items/a%2Fb?n=3`. */
  target: string;
  /** JSON text. */
  body?: string | undefined;
}

/** Delivers requests to a cluster. */
export interface Transport {
  /** Returns the body of a successful response. Throws a `DocentError`, or the reason of an aborted signal. */
  send(request: EncodedRequest, options: CallOptions): Promise<string>;
}

/** Where a node is and how to call it. */
export interface HttpOptions {
  /** The address of a node or a proxy, with any path prefix, such as `https://example.com/docent/`. */
  baseUrl: string | URL;
  /** An API key, a publishable key or a user token. A function is called again for each request. */
  apiKey?: string | (() => string | undefined) | undefined;
  /** The time limit for a call, including its response's body, in milliseconds. The default is 30 seconds. */
  timeoutMs?: number | undefined;
  /** Replaces the global `fetch`, for example to trust a private CA in Node.js. */
  fetch?: typeof fetch | undefined;
}

/** Sends each request once, to one address. */
export class HttpTransport implements Transport {
  /** The base URL without a final slash. */
  readonly baseUrl: string;
  readonly #options: HttpOptions;

  /** Throws a `TypeError` if the base URL is not an absolute HTTP or HTTPS URL. */
  constructor(options: HttpOptions) {
    const url = new URL(options.baseUrl);
    if (url.protocol !== "http:" && url.protocol !== "https:") {
      throw new TypeError("the base URL must start with http:// or https://");
    }
    this.baseUrl = url.origin + url.pathname.replace(/\/$/, "");
    this.#options = options;
  }

  async send(request: EncodedRequest, { signal, timeoutMs }: CallOptions): Promise<string> {
    signal?.throwIfAborted();
    const headers = this.#headersFor(request);
    const limitMs = timeoutMs ?? this.#options.timeoutMs ?? DEFAULT_TIMEOUT_MS;

    // `AbortSignal.any` would do this, but early releases of Node.js 18 lack it.
    const controller = new AbortController();
    const forwardAbort = () => controller.abort(signal?.reason);
    const timeOut = () => controller.abort(new TimeoutError(`${this.baseUrl} did not respond within ${limitMs} ms`));
    signal?.addEventListener("abort", forwardAbort);
    const timer = setTimeout(timeOut, limitMs);

    const fetchResponse = this.#options.fetch ?? fetch;
    let response: Response;
    let body: string;
    try {
      response = await fetchResponse(this.baseUrl + request.target, {
        method: request.method,
        headers,
        body: request.body ?? null,
        signal: controller.signal,
      });
      body = await response.text();
    } catch (cause) {
      controller.signal.throwIfAborted();
      throw new ConnectionError(`cannot reach ${this.baseUrl}`, { cause });
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", forwardAbort);
    }
    if (!response.ok) {
      throw errorFromResponse(response.status, body);
    }
    return body;
  }

  #headersFor(request: EncodedRequest): Record<string, string> {
    const headers: Record<string, string> = {};
    const { apiKey } = this.#options;
    const key = typeof apiKey === "function" ? apiKey() : apiKey;
    if (key) {
      // `fetch` would quote the whole key in its own error.
      if (/[^\x21-\x7e]/.test(key)) {
        throw new TypeError("the API key contains a space or a character that is not ASCII");
      }
      headers["Authorization"] = `Bearer ${key}`;
    }
    if (request.body) {
      headers["Content-Type"] = "application/json";
    }
    return headers;
  }
}
