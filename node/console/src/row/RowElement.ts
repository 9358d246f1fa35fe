// The element `<docent-row>`: requests a scenario's list, shows it, and reports what the visitor sees and clicks.

import type { RecommendResponse } from "@docent/client";
import { RecommendationTracker } from "@docent/client/tracker";
import { EventReporter, post, type RowConnection, warn } from "./api";
import { renderRow } from "./render";
import styles from "./row.css?inline";
import { consentListeners, readVisitorId } from "./visitor";

const OPTIONS = ["key", "scenario", "item", "cart", "store", "user", "heading", "link", "currency", "reasons"];
/** A request may have no more items in its cart. */
const MAX_CART_ITEMS = 200;

/** The values of the element's `data-state`, by which the page can style it. */
type RowState = "loading" | "ready" | "empty" | "failed";

export class RowElement extends HTMLElement {
  static readonly observedAttributes = OPTIONS.map((name) => `data-${name}`);
  /** The address from which `row.js` was loaded. */
  static scriptUrl = "";

  readonly #root = this.attachShadow({ mode: "open" });
  #tracker: RecommendationTracker | undefined;
  /** The options and the visitor of the latest request. Each list counts as served, so none is requested needlessly. */
  #requestedInputs = "";
  #requestCount = 0;

  constructor() {
    super();
    // Unlike a style element, this needs no exception in the page's content security policy.
    const sheet = new CSSStyleSheet();
    sheet.replaceSync(styles);
    this.#root.adoptedStyleSheets = [sheet];
  }

  connectedCallback(): void {
    consentListeners.add(this.#scheduleUpdate);
    this.#scheduleUpdate();
  }

  disconnectedCallback(): void {
    consentListeners.delete(this.#scheduleUpdate);
  }

  attributeChangedCallback(): void {
    this.#scheduleUpdate();
  }

  /** Waits until the page has set all the attributes that it changes together. */
  readonly #scheduleUpdate = (): void => queueMicrotask(() => this.#update());

  async #update(): Promise<void> {
    const options = { ...this.dataset };
    const visitorId = readVisitorId();
    const inputs = JSON.stringify([visitorId, OPTIONS.map((name) => options[name])]);
    if (!this.isConnected || inputs === this.#requestedInputs) {
      return;
    }
    this.#requestedInputs = inputs;
    const requestNumber = ++this.#requestCount;
    this.#tracker?.stop();
    // An earlier list stays until the new one arrives, so that the page does not jump.
    this.dataset.state = "loading";

    const connection = { scriptUrl: RowElement.scriptUrl, key: options.key ?? "", visitorId };
    const userId = visitorId === undefined ? undefined : options.user || visitorId;
    try {
      const list = (await post(connection, "recommend", buildRequest(options, userId))) as RecommendResponse;
      if (requestNumber === this.#requestCount) {
        this.#showList(list, connection, userId);
      }
    } catch (error) {
      if (requestNumber === this.#requestCount) {
        warn(`scenario ${options.scenario} is not shown: ${error}`);
        // The slot shows the element's children, which are the page's own fallback.
        this.#show("failed", document.createElement("slot"));
      }
    }
  }

  #showList(list: RecommendResponse, connection: RowConnection, userId: string | undefined): void {
    // This may be an experiment's arm without a row, whose users must not get the page's fallback either.
    if (list.items.length === 0) {
      this.#show("empty");
      return;
    }
    this.#show("ready", renderRow(list.items, this));
    if (userId !== undefined) {
      this.#tracker = new RecommendationTracker({ events: new EventReporter(connection) }, { user_id: userId });
      this.#tracker.observeList(list, this.#root.querySelectorAll("li"));
    }
  }

  #show(state: RowState, ...content: Node[]): void {
    this.#root.replaceChildren(...content);
    this.dataset.state = state;
  }
}

/** Says what the page knows, and leaves the kind of list to the scenario. Throws if a required option is missing. */
function buildRequest(options: DOMStringMap, userId: string | undefined): object {
  if (!options.key || !options.scenario) {
    throw new Error("a row needs data-key and data-scenario");
  }
  const cart = parseCart(options.cart ?? "").slice(-MAX_CART_ITEMS);
  return {
    scenario: options.scenario,
    user_id: userId,
    item_id: options.item || undefined,
    item_ids: cart.length > 0 ? cart : undefined,
    store: options.store || undefined,
    explain: options.reasons !== undefined && options.reasons !== "false",
  };
}

/** Reads ids that are separated by commas, or a JSON array for ids that contain commas. */
function parseCart(text: string): string[] {
  if (text.startsWith("[")) {
    return JSON.parse(text);
  }
  const ids = text.split(",").map((id) => id.trim());
  return ids.filter((id) => id !== "");
}
