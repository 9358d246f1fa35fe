// The addresses of a cluster's nodes, and the choice of a node for each attempt.

const MIN_PROBE_DELAY_MS = 1000;
const MAX_PROBE_DELAY_MS = 10_000;

/**
 * Returns the URL of a node without a final slash. An address without a scheme means TLS, unless it is on loopback and
 * no CA is given; this is the rule of the command line. Throws a `TypeError` for a malformed address.
 */
export function parseNodeAddress(address: string | URL, hasPrivateCa: boolean): string {
  const text = String(address).trim();
  const hasScheme = text.includes("://");
  const url = parseUrl(hasScheme ? text : `https://${text}`);
  const isHttp = url?.protocol === "http:" || url?.protocol === "https:";
  if (!url || !isHttp || url.username || url.password || url.search || url.hash || !(hasScheme || /:\d+/.test(text))) {
    // The text is left out, because it may hold a password.
    throw new TypeError("the address of a node must be HOST:PORT, or an http:// or https:// URL without a query");
  }
  const isLoopback = /^(localhost|127(\.\d+){3}|\[::1\])$/.test(url.hostname);
  const { origin } = !hasScheme && isLoopback && !hasPrivateCa ? new URL(`http://${text}`) : url;
  return origin + url.pathname.replace(/\/+$/, "");
}

function parseUrl(text: string): URL | undefined {
  try {
    return new URL(text);
  } catch {
    return undefined;
  }
}

/** A node, and what the client has learned about its health. */
export class ClusterNode {
  readonly url: string;
  /** Whether the node is tried only after all others, because it has failed and not responded since. */
  isSuspect = false;
  /** The number of attempts that are waiting for this node. */
  inFlightCount = 0;
  #probeDelayMs = MIN_PROBE_DELAY_MS;
  #nextProbeMs = 0;

  constructor(url: string) {
    this.url = url;
  }

  /** Counts an attempt as in flight until it ends. */
  whileInFlight<T>(attempt: Promise<T>): Promise<T> {
    this.inFlightCount++;
    return attempt.finally(() => this.inFlightCount--);
  }

  recordSuccess(): void {
    this.isSuspect = false;
    this.#probeDelayMs = MIN_PROBE_DELAY_MS;
  }

  recordFailure(): void {
    // The calls that are in flight fail together, and count as one failure.
    if (!this.isSuspect) {
      this.isSuspect = true;
      this.#postponeProbe();
    }
  }

  /** Runs `probe` in the background if the node is suspect and its delay has passed. `probe` must not reject. */
  probeIfDue(probe: () => Promise<boolean>): void {
    if (!this.isSuspect || performance.now() < this.#nextProbeMs) {
      return;
    }
    this.#postponeProbe();
    void probe().then((isReady) => {
      if (isReady) {
        this.isSuspect = false;
      }
    });
  }

  #postponeProbe(): void {
    this.#nextProbeMs = performance.now() + this.#probeDelayMs;
    this.#probeDelayMs = Math.min(2 * this.#probeDelayMs, MAX_PROBE_DELAY_MS);
  }
}

/**
 * Gives each attempt to the node with the fewest in flight, and in round-robin order among equals. A node that hangs
 * therefore gets few calls even before the first of them has timed out.
 */
export class NodePool {
  readonly nodes: readonly ClusterNode[];
  /** The first turn is random, or all short-lived clients would call the same node. */
  #nextIndex: number;

  /** Throws a `TypeError` if there are no URLs. */
  constructor(urls: string[]) {
    if (urls.length === 0) {
      throw new TypeError("the option nodes has no address");
    }
    this.nodes = [...new Set(urls)].map((url) => new ClusterNode(url));
    this.#nextIndex = Math.floor(Math.random() * this.nodes.length);
  }

  /** Returns a node that is not in `excluded`, and a suspect one only if there is no other. */
  pick(excluded: ReadonlySet<ClusterNode>): ClusterNode {
    const inTurn = [...this.nodes.slice(this.#nextIndex), ...this.nodes.slice(0, this.#nextIndex)];
    const candidates = inTurn.filter((node) => !excluded.has(node));
    // The sort is stable, so equals stay in turn.
    const [node] = candidates.sort(
      (a, b) => Number(a.isSuspect) - Number(b.isSuspect) || a.inFlightCount - b.inFlightCount,
    );
    if (!node) {
      throw new RangeError("every node is excluded");
    }
    this.#nextIndex = (this.nodes.indexOf(node) + 1) % this.nodes.length;
    return node;
  }
}
