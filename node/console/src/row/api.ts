// The calls of a row. It does without `DocentClient`, most of which a shop's page would load for nothing.

import { randomId, readVisitorId } from "./visitor";

/** The limit for a call with all its attempts. */
const CALL_TIMEOUT_MS = 5000;
const RETRY_DELAY_MS = 500;
/** Browsers limit the requests that outlive a page to 64 KiB in all, and Docent takes 100 events in one. */
const MAX_BATCH_EVENTS = 50;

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
 * load balancer can send to another node. Throws an error with the node's message, or if the consent has changed.
 */
export async function post(connection: RowConnection, path: "recommend" | "events", body: object): Promise<unknown> {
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
    throw new Error(failure?.error?.message ?? `status ${response.status}`);
  }
  return response.json();
}

/** Sends the events of one moment together and at once, so that none is waiting when the page is left. */
export class EventReporter {
  readonly #connection: RowConnection;
  readonly #pending: object[] = [];

  constructor(connection: RowConnection) {
    this.#connection = connection;
  }

  track(event: { type?: unknown }): void {
    // Without a session, fatigue would count each impression as a visit. With one, it ends a visit at a long pause.
    const session_id = event.type === "impression" ? this.#connection.visitorId : undefined;
    // With an id, an event that is sent twice counts once.
    this.#pending.push({ ...event, session_id, event_id: randomId() });
    queueMicrotask(() => this.#flush());
  }

  #flush(): void {
    while (this.#pending.length > 0) {
      const events = this.#pending.splice(0, MAX_BATCH_EVENTS);
      post(this.#connection, "events", { events }).catch((error) => warn(`events were not reported: ${error}`));
    }
  }
}
