// The calls of a row. It does without `DocentClient`, most of which a shop's page would load for nothing.

import type { EventInput } from "@docent/client";
import { randomId, readVisitorId } from "./visitor";

/** The limit for a call with all its attempts. */
const CALL_TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 500;
/** Browsers limit the requests that outlive a page to 64 KiB in all, and Docent takes 100 events in one. */
const MAX_BATCH_EVENTS = 50;
/** How long an impression waits for those of the items that scroll into view after it. */
const COLLECT_MS = 1000;

/** Where and as whom a row calls. */
export interface RowConnection {
  /** The address of `row.js`, beside which the API is. */
  scriptUrl: string;
  /** A publishable key or a user token. */
  key: string;
  /** The visitor's id when the list was requested. Nothing is sent once it has changed. */
  visitorId: string | undefined;
}

/** Tells the page's developer about a problem, which visitors should not see. */
export function warn(message: string): void {
  console.warn(`docent-row: ${message}`);
}

/**
 * Posts `body`, and returns the response's JSON. After a failure of the network or the node it tries once more, which a
 * load balancer can send to another node. Throws an error if the consent has changed, or one with the node's message
 * and the status as its `cause`.
 */
export async function post(
  connection: RowConnection,
  path: "recommend:rows" | "events",
  body: object,
): Promise<unknown> {
  const signal = AbortSignal.timeout(CALL_TIMEOUT_MS);
  async function send(): Promise<Response> {
    if (connection.visitorId !== readVisitorId()) {
      throw new Error("the visitor's consent has changed");
    }
    return fetch(new URL(`v1/${path}`, connection.scriptUrl), {
      method: "POST",
      headers: { Authorization: `Bearer ${connection.key}`, "Content-Type": "application/json" },
      body: JSON.stringify(body),
      // A click usually leaves the page.
      keepalive: path === "events",
      signal,
    });
  }

  let response = await send().catch(() => undefined);
  if (response === undefined || response.status >= 500) {
    await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
    response = await send();
  }
  if (!response.ok) {
    const failure = await response.json().catch(() => undefined);
    throw new Error(failure?.error?.message ?? `status ${response.status}`, { cause: response.status });
  }
  return response.json();
}

/**
 * Reports the events of one list and user. Impressions are collected, and sent in one compact, deferred call. After a
 * click, or when the page is hidden, whatever is pending leaves at once.
 */
export class EventReporter {
  readonly #connection: RowConnection;
  readonly #pending: EventInput[] = [];
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(connection: RowConnection) {
    this.#connection = connection;
  }

  track(event: EventInput): void {
    // With an id, an event that is sent twice counts once.
    this.#pending.push({ ...event, event_id: randomId() });
    if (event.type !== "impression") {
      this.#flushAtOnce();
    } else if (this.#pending.length === 1) {
      this.#timer = setTimeout(() => this.#flush(true), COLLECT_MS);
      // Phones often end a hidden page without `pagehide`, and some browsers leave a page without `visibilitychange`.
      document.addEventListener("visibilitychange", this.#flushAtOnce);
      addEventListener("pagehide", this.#flushAtOnce);
    }
  }

  readonly #flushAtOnce = (): void => this.#flush(false);

  #flush(defer: boolean): void {
    clearTimeout(this.#timer);
    document.removeEventListener("visibilitychange", this.#flushAtOnce);
    removeEventListener("pagehide", this.#flushAtOnce);
    while (this.#pending.length > 0) {
      // If not all requests may outlive the page, the one with the click matters most.
      const batch = this.#pending.splice(-MAX_BATCH_EVENTS);
      const events = batch.filter((event) => event.type !== "impression");
      const seen = batch.filter((event) => event.type === "impression");
      const impressions = seen.length > 0 ? [this.#pack(seen)] : [];
      post(this.#connection, "events", { events, impressions, defer }).catch((error) =>
        warn(`events were not reported: ${error}`),
      );
    }
  }

  #pack(seen: EventInput[]): object {
    const { user_id, recommendation_id } = seen[0]!;
    const item_ids = seen.map((event) => event.item_id);
    const positions = seen.map((event) => event.position);
    // Without a session, fatigue would count each impression as a visit. With one, it ends a visit at a long pause.
    return { user_id, session_id: this.#connection.visitorId, recommendation_id, item_ids, positions };
  }
}
