// The keep-alive connections to one node, of which only a few are opened at a time.

import * as http from "node:http";
import * as https from "node:https";
import type { SecureContext } from "node:tls";

const AGENT_OPTIONS: http.AgentOptions = {
  keepAlive: true,
  // This closes idle connections before a node does, which is after 90 seconds.
  timeout: 60_000,
};

/**
 * A TLS handshake takes the CPU time of dozens of requests. Node's agent would start one for each request of a burst,
 * although most of them are served sooner by waiting for a connection that is busy.
 */
const MAX_OPENING_CONNECTIONS = 2;

/** A request that has been handed to Node.js. */
export interface StartedRequest {
  outgoing: http.ClientRequest;
  /** Whether its connection was established, so that the node may have received it. */
  isConnected: boolean;
}

interface StartListener {
  onStart(request: StartedRequest): void;
  /** Node.js has refused the options, for example for a space in the path. */
  onInvalidRequest(error: unknown): void;
}

export class NodeConnections {
  readonly #url: URL;
  readonly #agent: http.Agent;
  /** The functions that start the waiting requests, oldest first. */
  readonly #waiting = new Set<() => void>();
  #openingCount = 0;

  constructor(nodeUrl: string, secureContext: SecureContext) {
    this.#url = new URL(nodeUrl);
    this.#agent = this.#usesTls ? new https.Agent({ ...AGENT_OPTIONS, secureContext }) : new http.Agent(AGENT_OPTIONS);
    this.#agent.on("free", () => this.#startWaitingRequests());
  }

  get #usesTls(): boolean {
    return this.#url.protocol === "https:";
  }

  /** Starts a request as soon as a connection is idle or another may be opened, unless `signal` is aborted first. */
  request(options: http.RequestOptions, signal: AbortSignal, listener: StartListener): void {
    const start = () => {
      try {
        listener.onStart(this.#start(options));
      } catch (error) {
        listener.onInvalidRequest(error);
      }
    };
    this.#waiting.add(start);
    signal.addEventListener("abort", () => this.#waiting.delete(start));
    this.#startWaitingRequests();
  }

  closeIdle(): void {
    this.#idleSockets().forEach((socket) => socket.destroy());
  }

  #idleSockets() {
    const sockets = Object.values(this.#agent.freeSockets).flatMap((group) => group ?? []);
    return sockets.filter((socket) => !socket.destroyed);
  }

  #startWaitingRequests(): void {
    for (const start of this.#waiting) {
      if (this.#openingCount >= MAX_OPENING_CONNECTIONS && this.#idleSockets().length === 0) {
        return;
      }
      this.#waiting.delete(start);
      start();
    }
  }

  #start(options: http.RequestOptions): StartedRequest {
    const outgoing = (this.#usesTls ? https : http).request({
      ...options,
      // A URL has an IPv6 address in brackets.
      hostname: this.#url.hostname.replace(/^\[|\]$/g, ""),
      port: this.#url.port,
      agent: this.#agent,
    });
    const request = { outgoing, isConnected: outgoing.reusedSocket };
    if (!request.isConnected) {
      void this.#countWhileOpening(request);
    }
    return request;
  }

  async #countWhileOpening(request: StartedRequest): Promise<void> {
    this.#openingCount++;
    await new Promise<void>((resolve) => {
      function onConnected(): void {
        request.isConnected = true;
        resolve();
      }
      request.outgoing.once("close", resolve).once("socket", (socket) => {
        // A library that intercepts requests may supply a socket that is open already.
        if (socket.connecting) {
          socket.once(this.#usesTls ? "secureConnect" : "connect", onConnected);
        } else if (!socket.destroyed) {
          onConnected();
        }
      });
    });
    this.#openingCount--;
    this.#startWaitingRequests();
  }
}
