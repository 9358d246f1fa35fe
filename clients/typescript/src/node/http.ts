// Sends requests with Node's own HTTP client. Unlike `fetch`, it can trust a private CA, tells whether a failed request
// was sent, and leaves every path as it is.

import { Buffer } from "node:buffer";
import * as http from "node:http";
import * as https from "node:https";
import type { Socket } from "node:net";
import { createSecureContext, TLSSocket } from "node:tls";
import { ConnectionError, TlsError } from "../errors.js";
import type { HttpClient, HttpRequest, HttpResponse } from "../transport/http.js";

const AGENT_OPTIONS: http.AgentOptions = {
  keepAlive: true,
  // This closes idle connections before a node does, which is after 90 seconds.
  timeout: 60_000,
};

/** No response of a node is larger, with its default memory budget. */
const MAX_RESPONSE_BYTES = 256 << 20;

export class NodeHttpClient implements HttpClient {
  readonly hasPrivateCa: boolean;
  readonly #plainAgent = new http.Agent(AGENT_OPTIONS);
  readonly #tlsAgent: https.Agent;

  /** `ca` is the PEM text of the CAs to trust in place of Node's. */
  constructor(ca: string | undefined) {
    this.hasPrivateCa = ca !== undefined;
    // Without a shared context, each connection would build its own, and parse the CAs again.
    const secureContext = createSecureContext({ ca });
    this.#tlsAgent = new https.Agent({ ...AGENT_OPTIONS, secureContext });
  }

  send(request: HttpRequest, signal: AbortSignal): Promise<HttpResponse> {
    const url = new URL(request.nodeUrl);
    const usesTls = url.protocol === "https:";
    const outgoing = (usesTls ? https : http).request({
      // A URL has an IPv6 address in brackets.
      hostname: url.hostname.replace(/^\[|\]$/g, ""),
      port: url.port,
      path: request.nodeUrl.slice(url.origin.length) + request.target,
      method: request.method,
      headers: request.headers,
      agent: usesTls ? this.#tlsAgent : this.#plainAgent,
    });

    return new Promise((resolve, reject) => {
      let isConnected = false;
      function fail(cause: Error): void {
        reject(toConnectionError(request.nodeUrl, cause, outgoing.socket, isConnected));
        outgoing.destroy();
      }
      outgoing.once("socket", (socket) => {
        // A new socket is still connecting, and one that has served another request is not.
        isConnected = !socket.connecting;
        if (!isConnected) {
          socket.once(usesTls ? "secureConnect" : "connect", () => (isConnected = true));
        }
      });
      outgoing.once("response", (incoming) => readResponse(incoming).then(resolve, fail));
      outgoing.on("error", fail);
      signal.addEventListener("abort", () => fail(new Error("the request was aborted")));
      outgoing.end(request.body);
    });
  }

  close(): void {
    for (const agent of [this.#plainAgent, this.#tlsAgent]) {
      for (const socket of Object.values(agent.freeSockets).flat()) {
        socket?.destroy();
      }
    }
  }
}

async function readResponse(incoming: http.IncomingMessage): Promise<HttpResponse> {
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
  socket: Socket | null,
  isConnected: boolean,
): ConnectionError {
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
