// The element `<docent-row>`: requests a scenario's list, shows it, and reports what the visitor sees and clicks.

import type { RecommendResponse } from "@docent/client";
import { RecommendationTracker } from "@docent/client/tracker";
import { EventReporter, type RowConnection, warn } from "./api";
import type { RowQuery } from "./lists";
import { type PageRow, pageRows, scheduleLoad } from "./page";
import { renderRow } from "./render";
import styles from "./row.css?inline";
import { consentListeners, readVisitorId, renewVisitorId } from "./visitor";

const OPTIONS = ["key", "scenario", "item", "cart", "store", "user", "heading", "link", "currency", "reasons"];

/** The values of the element's `data-state`, by which the page can style it. */
type RowState = "loading" | "ready" | "empty" | "failed";

export class RowElement extends HTMLElement implements PageRow {
  static readonly observedAttributes = OPTIONS.map((name) => `data-${name}`);
  /** The address from which `row.js` was loaded. */
  static scriptUrl = "";

  itemIds: string[] = [];
  readonly #root = this.attachShadow({ mode: "open" });
  #tracker: RecommendationTracker | undefined;
  /** The options and the visitor of the latest request. Each list counts as served, so none is requested needlessly. */
  #requestedInputs = "";
  #requestCount = 0;
  #waitingQuery: RowQuery | undefined;

  constructor() {
    super();
    // Unlike a style element, this needs no exception in the page's content security policy.
    const sheet = new CSSStyleSheet();
    sheet.replaceSync(styles);
    this.#root.adoptedStyleSheets = [sheet];
  }

  connectedCallback(): void {
    pageRows.add(this);
    consentListeners.add(this.#scheduleUpdate);
    this.#scheduleUpdate();
  }

  disconnectedCallback(): void {
    pageRows.delete(this);
    consentListeners.delete(this.#scheduleUpdate);
    // No load will take the query now, so the row must ask again if it comes back.
    if (this.takeQuery() !== undefined) {
      this.#requestedInputs = "";
    }
  }

  attributeChangedCallback(): void {
    this.#scheduleUpdate();
  }

  takeQuery(): RowQuery | undefined {
    const query = this.#waitingQuery;
    this.#waitingQuery = undefined;
    return query;
  }

  /** Waits until the page has set all the attributes that it changes together. */
  readonly #scheduleUpdate = (): void => queueMicrotask(() => this.#update());

  #update(): void {
    const options = { ...this.dataset };
    const visitorId = readVisitorId();
    const inputs = JSON.stringify([visitorId, OPTIONS.map((name) => options[name])]);
    if (!this.isConnected || inputs === this.#requestedInputs) {
      return;
    }
    this.#requestedInputs = inputs;
    const requestNumber = ++this.#requestCount;
    this.#tracker?.stop();
    this.itemIds = [];
    // An earlier list stays until the new one arrives, so that the page does not jump.
    this.dataset.state = "loading";

    const connection = { scriptUrl: RowElement.scriptUrl, key: options.key ?? "", visitorId };
    const userId = visitorId === undefined ? undefined : options.user || visitorId;
    this.#waitingQuery = {
      options,
      connection,
      userId,
      onList: (list) => {
        if (requestNumber === this.#requestCount) {
          this.#showList(list, connection, userId);
        }
        if (list.renew_visitor && userId !== undefined) {
          renewVisitorId(userId);
        }
      },
      onError: (error) => {
        if (requestNumber === this.#requestCount) {
          warn(`scenario ${options.scenario} is not shown: ${error}`);
          // The slot shows the element's children, which are the page's own fallback.
          this.#show("failed", document.createElement("slot"));
        }
      },
    };
    scheduleLoad();
  }

  #showList(list: RecommendResponse, connection: RowConnection, userId: string | undefined): void {
    // This may be an experiment's arm without a row, whose users must not get the page's fallback either.
    if (list.items.length === 0) {
      this.#show("empty");
      return;
    }
    this.itemIds = list.items.map((item) => item.id);
    this.#show("ready", renderRow(list, this));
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
