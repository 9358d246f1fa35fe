// The entry point `@docent/client/tracker`, which reports impressions of and clicks on recommended items in a web page.

import type { EventInput } from "./events/sender.js";
import type { Id } from "./generated/openapi.js";

/** How often the elements in the viewport are checked. */
const CHECK_INTERVAL_MS = 100;
/** The most impressions that are remembered, for a page that lives long. */
const MAX_REMEMBERED_IMPRESSIONS = 10_000;
/** The browser reports an element whenever its visible share passes one of these. */
const THRESHOLDS = Array.from({ length: 101 }, (_, percent) => percent / 100);
const MIDDLE_BUTTON = 1;

/** An item as a response has recommended it. */
export interface TrackedItem {
  item_id: Id;
  recommendation_id: string;
  /** Its position in the list, counted from 1 and across pages. */
  position: number;
}

/** The fields that all events get. `user_id` or `session_id` is required. */
export type VisitorFields = Pick<EventInput, "user_id" | "session_id" | "context">;

/** When an item counts as seen. The defaults are the Media Rating Council's for a viewable impression. */
export interface TrackerOptions {
  /** The share of the element that must be in view, or of the viewport that it must fill. Default: 0.5. */
  minVisibleShare?: number | undefined;
  /** For how long without a break, in milliseconds. Default: 1,000. */
  minVisibleMs?: number | undefined;
}

/** The part of a `DocentClient` that the tracker uses. */
interface EventSink {
  events: { track(event: EventInput): unknown };
}

interface Observation {
  item: TrackedItem;
  /** Removes the element's listeners. */
  listeners: AbortController;
  /** Since when the element has been visible without a break. */
  visibleSinceMs?: number | undefined;
}

/**
 * Sends an `impression` event once for each recommended item that the user has seen, and a `click` event for each
 * click. The client delivers them even if the click leaves the page.
 *
 * @example
 * const tracker = new RecommendationTracker(client, { user_id: visitorId });
 * tracker.observeList(response, document.querySelectorAll("#for-you > li"));
 */
export class RecommendationTracker {
  readonly #client: EventSink;
  readonly #visitor: VisitorFields;
  readonly #minVisibleShare: number;
  readonly #minVisibleMs: number;
  readonly #intersections: IntersectionObserver;
  /** The keys are weak, so that an element that the page has removed can be freed. */
  readonly #observations = new WeakMap<Element, Observation>();
  /** The elements that are far enough in the viewport and have no impression yet. */
  readonly #inViewport = new Set<Element>();
  readonly #reportedImpressions = new Set<string>();
  #checkTimer: ReturnType<typeof setInterval> | undefined;
  #isStopped = false;

  /** Throws a `TypeError` without a user or a session, and a `RangeError` for an option that is out of range. */
  constructor(client: EventSink, visitor: VisitorFields, options: TrackerOptions = {}) {
    const { minVisibleShare = 0.5, minVisibleMs = 1000 } = options;
    if ((visitor.user_id ?? visitor.session_id ?? "") === "") {
      throw new TypeError("the tracker needs a user_id or a session_id");
    }
    if (!(minVisibleShare > 0 && minVisibleShare <= 1 && minVisibleMs >= 0)) {
      throw new RangeError("minVisibleShare must be above 0 and at most 1, and minVisibleMs must not be negative");
    }
    this.#client = client;
    this.#visitor = visitor;
    this.#minVisibleShare = minVisibleShare;
    this.#minVisibleMs = minVisibleMs;
    this.#intersections = new IntersectionObserver((entries) => this.#onIntersection(entries), {
      threshold: [...THRESHOLDS, minVisibleShare],
    });
  }

  /**
   * Watches the element that shows an item, in place of any item that it showed before. Returns a function that stops
   * watching it. An item that is rendered again, in the same or another element, gets no second impression.
   */
  observe(element: Element, item: TrackedItem): () => void {
    if (this.#isStopped) {
      throw new Error("the tracker is stopped");
    }
    this.#unobserve(element);
    const observation: Observation = { item: { ...item }, listeners: new AbortController() };
    this.#observations.set(element, observation);
    this.#intersections.observe(element);

    // In the capture phase, the listener runs even if a handler inside the element stops the event.
    const listenerOptions = { capture: true, signal: observation.listeners.signal };
    const onClick = (event: Event) => this.#onClick(event as MouseEvent, observation.item);
    element.addEventListener("click", onClick, listenerOptions);
    element.addEventListener("auxclick", onClick, listenerOptions);
    return () => {
      if (this.#observations.get(element) === observation) {
        this.#unobserve(element);
      }
    };
  }

  /**
   * Watches one element for each item of a response, in the same order. For a later page of a list, `firstPosition` is
   * the position of its first item. Returns a function that stops watching them.
   *
   * Throws a `RangeError` if the numbers differ, because clicks could then be reported for the wrong items.
   */
  observeList(
    response: { recommendation_id: string; items: readonly { id: string }[] },
    elements: ArrayLike<Element>,
    { firstPosition = 1 }: { firstPosition?: number } = {},
  ): () => void {
    const { recommendation_id, items } = response;
    if (elements.length !== items.length) {
      const counts = `the list has ${items.length} items, but ${elements.length} elements were given`;
      throw new RangeError(`${counts}; use observe for a part of a list`);
    }
    const stops = items.map(({ id }, index) =>
      this.observe(elements[index]!, { item_id: id, recommendation_id, position: firstPosition + index }),
    );
    return () => stops.forEach((stop) => stop());
  }

  /** Reports nothing more, for example after the user has logged out or withdrawn consent. */
  stop(): void {
    this.#isStopped = true;
    this.#intersections.disconnect();
    this.#inViewport.clear();
    this.#updateTimer();
  }

  #unobserve(element: Element): void {
    this.#observations.get(element)?.listeners.abort();
    this.#observations.delete(element);
    this.#stopMeasuring(element);
  }

  #stopMeasuring(element: Element): void {
    this.#intersections.unobserve(element);
    this.#inViewport.delete(element);
    this.#updateTimer();
  }

  #onIntersection(entries: IntersectionObserverEntry[]): void {
    for (const entry of entries) {
      const observation = this.#observations.get(entry.target);
      if (!observation || this.#isStopped) {
        continue;
      }
      if (visibleShare(entry) >= this.#minVisibleShare) {
        this.#inViewport.add(entry.target);
      } else {
        this.#inViewport.delete(entry.target);
        observation.visibleSinceMs = undefined;
      }
    }
    this.#updateTimer();
  }

  /** No event announces that styles have hidden an element, so a timer checks while any is in the viewport. */
  #updateTimer(): void {
    if (this.#inViewport.size > 0 && this.#checkTimer === undefined) {
      this.#checkTimer = setInterval(this.#checkVisibility, CHECK_INTERVAL_MS);
      // Timers may not run at all while the page is hidden.
      document.addEventListener("visibilitychange", this.#checkVisibility);
    } else if (this.#inViewport.size === 0) {
      clearInterval(this.#checkTimer);
      this.#checkTimer = undefined;
      document.removeEventListener("visibilitychange", this.#checkVisibility);
    }
  }

  readonly #checkVisibility = (): void => {
    const nowMs = performance.now();
    for (const element of this.#inViewport) {
      const observation = this.#observations.get(element)!;
      if (!isDisplayed(element)) {
        observation.visibleSinceMs = undefined;
        continue;
      }
      observation.visibleSinceMs ??= nowMs;
      if (nowMs - observation.visibleSinceMs >= this.#minVisibleMs) {
        this.#stopMeasuring(element);
        this.#reportImpression(observation.item);
      }
    }
  };

  #onClick(event: MouseEvent, item: TrackedItem): void {
    // The middle button opens a link in a new tab. The right one only opens a menu.
    const opensItem = event.type === "click" || event.button === MIDDLE_BUTTON;
    const isSecondOfDoubleClick = event.detail > 1;
    if (opensItem && !isSecondOfDoubleClick && !this.#isStopped) {
      // Whoever clicks an item has seen it, however briefly.
      this.#reportImpression(item);
      this.#report("click", item);
    }
  }

  #reportImpression(item: TrackedItem): void {
    const key = JSON.stringify([item.recommendation_id, String(item.item_id)]);
    if (this.#reportedImpressions.has(key)) {
      return;
    }
    this.#reportedImpressions.add(key);
    if (this.#reportedImpressions.size > MAX_REMEMBERED_IMPRESSIONS) {
      const [oldestKey] = this.#reportedImpressions;
      this.#reportedImpressions.delete(oldestKey!);
    }
    this.#report("impression", item);
  }

  #report(type: string, { item_id, recommendation_id, position }: TrackedItem): void {
    this.#client.events.track({ ...this.#visitor, type, item_id, recommendation_id, position });
  }
}

/** Returns the share of an element that is in view, or the share of the viewport that it fills if that is larger. */
function visibleShare({ boundingClientRect, intersectionRect, intersectionRatio }: IntersectionObserverEntry): number {
  // An element without an area has the ratio 1.
  if (boundingClientRect.width * boundingClientRect.height === 0) {
    return 0;
  }
  const viewportShare = (intersectionRect.width * intersectionRect.height) / (innerWidth * innerHeight);
  return Math.max(intersectionRatio, viewportShare);
}

/** Returns false if the page is hidden, or if styles make the element invisible although it has a place. */
function isDisplayed(element: Element): boolean {
  // Older browsers lack `checkVisibility`.
  const isStyledVisible = element.checkVisibility?.({ checkOpacity: true, checkVisibilityCSS: true }) ?? true;
  return document.visibilityState === "visible" && isStyledVisible;
}
