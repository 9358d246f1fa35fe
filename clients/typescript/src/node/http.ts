// Sends requests with Node's own HTTP client. Unlike `fetch`, it can trust a private CA, tells whether a failed request
// was sent, and leaves every path as it is.

import { Buffer } from "node:buffer";
import type { IncomingMessage } from "node:http";
import { createSecureContext, TLSSocket, type SecureContext } from "node:tls";
import { ConnectionError, TlsError } from "../errors.js";
import type { HttpClient, HttpRequest, HttpResponse } from "../transport/http.js";
import { NodeConnections, type StartedRequest } from "./connections.js";

/** No response of a node is larger, with its default memory budget. */
const MAX_RESPONSE_BYTES = 256 << 20;

export class NodeHttpClient implements HttpClient {
  readonly hasPrivateCa: boolean;
  readonly #secureContext: SecureContext;
  readonly #connectionsByUrl = new Map<string, NodeConnections>();

  /** `ca` is the PEM text of the CAs to trust in place of Node's. */
  constructor(ca: string | undefined) {
    this.hasPrivateCa = ca !== undefined;
    this.#secureContext = createSecureContext({ ca });
  }

  send(request: HttpRequest, signal: AbortSignal): Promise<HttpResponse> {
    const { nodeUrl, method, headers } = request;
    const pathPrefix = nodeUrl.slice(new URL(nodeUrl).origin.length);
    return new Promise((resolve, reject) => {
      let started: StartedRequest | undefined;
      function fail(cause: Error): void {
        reject(toConnectionError(nodeUrl, cause, started));
        started?.outgoing.destroy();
      }
      function onStart(startedRequest: StartedRequest): void {
        started = startedRequest;
        started.outgoing.once("response", (incoming) => readResponse(incoming).then(resolve, fail));
        started.outgoing.on("error", fail);
        started.outgoing.end(request.body);
      }
      const options = { method, path: pathPrefix + request.target, headers };
      this.#connectionsTo(nodeUrl).request(options, signal, { onStart, onInvalidRequest: reject });
      signal.addEventListener("abort", () => fail(new Error("the request was aborted")));
    });
  }

  close(): void {
    this.#connectionsByUrl.forEach((connections) => connections.closeIdle());
  }

  #connectionsTo(nodeUrl: string): NodeConnections {
    const connections = this.#connectionsByUrl.get(nodeUrl) ?? new NodeConnections(nodeUrl, this.#secureContext);
    this.#connectionsByUrl.set(nodeUrl, connections);
    return connections;
  }
}

async function readResponse(incoming: IncomingMessage): Promise<HttpResponse> {
  const chunks: Buffer[] = [];
  let byteCount = 0;
  for await (const chunk of incoming) {
    byteCount += chunk.length;
    if (byteCount > MAX_RESPONSE_BYTES) {
      throw new Error(`the response has more than ${MAX_RESPONSE_BYTES} bytes`);
    }
    chunks.push(chunk);
  }
  const body = Buffer.concat(chunks).toString();
  return { status: incoming.statusCode ?? 0, retryAfter: incoming.headers["retry-after"], body };
}

function toConnectionError(
  nodeUrl: string,
  cause: NodeJS.ErrnoException,
  request: StartedRequest | undefined,
): ConnectionError {
  const socket = request?.outgoing.socket;
  const isConnected = request?.isConnected ?? false;
  if (socket instanceof TLSSocket && !isConnected) {
    if (socket.authorizationError) {
      const advice = "set ca or DOCENT_CA_FILE to the cluster's CA, and use a name that the certificate has";
      return new TlsError(`the certificate of ${nodeUrl} is not accepted (${cause.message}): ${advice}`, { cause });
    }
    if (cause.code === "EPROTO" || cause.code === "ERR_SSL_WRONG_VERSION_NUMBER") {
      return new TlsError(`the TLS handshake with ${nodeUrl} failed; if its port has no TLS, use http://`, { cause });
    }
  }
  // The error for a name with several addresses has a code but no message.
  const error = new ConnectionError(`cannot reach ${nodeUrl} (${cause.message || cause.code})`, { cause });
  error.isOutcomeUnknown = isConnected;
  return error;
}
