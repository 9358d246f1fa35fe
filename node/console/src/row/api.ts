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
 * Reports the events of one list and user. Impressions are collected, and sent in one compact, deferred call.
 *
 * A node of 0.2.0 refuses that call, and a page that is gone cannot make another. After a click, or when the page is
 * hidden, whatever is pending therefore leaves at once as ordinary events.
 */
export class EventReporter {
  readonly #connection: RowConnection;
  readonly #pending: EventInput[] = [];
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(connection: RowConnection) {
    this.#connection = connection;
  }

  track(event: EventInput): void {
    const isImpression = event.type === "impression";
    // Without a session, fatigue would count each impression as a visit. With one, it ends a visit at a long pause.
    const session_id = isImpression ? this.#connection.visitorId : undefined;
    // With an id, an event that is sent twice counts once.
    this.#pending.push({ ...event, session_id, event_id: randomId() });
    if (!isImpression) {
      this.#flushAsEvents();
    } else if (this.#pending.length === 1) {
      this.#timer = setTimeout(() => this.#flush(postImpressions), COLLECT_MS);
      // Phones often end a hidden page without `pagehide`, and some browsers leave a page without `visibilitychange`.
      document.addEventListener("visibilitychange", this.#flushAsEvents);
      addEventListener("pagehide", this.#flushAsEvents);
    }
  }

  readonly #flushAsEvents = (): void => this.#flush(postEvents);

  #flush(send: typeof postEvents): void {
    clearTimeout(this.#timer);
    document.removeEventListener("visibilitychange", this.#flushAsEvents);
    removeEventListener("pagehide", this.#flushAsEvents);
    while (this.#pending.length > 0) {
      // If not all requests may outlive the page, the one with the click matters most.
      const events = this.#pending.splice(-MAX_BATCH_EVENTS);
      send(this.#connection, events).catch((error) => warn(`events were not reported: ${error}`));
    }
  }
}

async function postEvents(connection: RowConnection, events: EventInput[]): Promise<void> {
  await post(connection, "events", { events });
}

async function postImpressions(connection: RowConnection, events: EventInput[]): Promise<void> {
  const { user_id, session_id, recommendation_id } = events[0]!;
  const item_ids = events.map((event) => event.item_id);
  const positions = events.map((event) => event.position);
  const impressions = [{ user_id, session_id, recommendation_id, item_ids, positions }];
  try {
    await post(connection, "events", { impressions, defer: true });
  } catch (error) {
    if ((error as Error).cause !== 400) {
      throw error;
    }
    await postEvents(connection, events);
  }
}
