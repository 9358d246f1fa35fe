// What a page does once for all its rows: it reports the view of its product, and requests their lists together.

import { EventReporter } from "./api";
import { loadLists, type RowQuery } from "./lists";

/** A row, as its page sees it. */
export interface PageRow extends HTMLElement {
  /** The items of its current list. */
  readonly itemIds: string[];
  /** Returns the query if the row needs a new list, and does so only once. */
  takeQuery(): RowQuery | undefined;
}

/** The rows that are in the document. */
export const pageRows = new Set<PageRow>();

/** The visitor and the item of the last view, which further rows and changes of the cart must not repeat. */
let reportedView = "";
let latestLoad: Promise<void> = Promise.resolve();

/** Resolves once the document has all its tags. Unlike `DOMContentLoaded`, this waits for no deferred script. */
export async function waitUntilParsed(): Promise<void> {
  if (document.readyState === "loading") {
    await new Promise((resolve) => document.addEventListener("readystatechange", resolve, { once: true }));
  }
}

/** Loads the rows that need a list. Loads take turns, because each must know the items of those before it. */
export function scheduleLoad(): void {
  latestLoad = latestLoad.then(loadRows).catch(reportError);
}

async function loadRows(): Promise<void> {
  await waitUntilParsed();
  // Rows that are added or changed in the same task share the request.
  await new Promise((resolve) => setTimeout(resolve));

  const rows = [...pageRows].sort(compareRows);
  const productRow = rows.find((row) => row.dataset.item && row.dataset.view !== "false");
  if (productRow === undefined) {
    reportedView = "";
  }
  const queries: RowQuery[] = [];
  let viewedId: string | undefined;
  for (const row of rows) {
    const query = row.takeQuery();
    if (query !== undefined) {
      queries.push(query);
      if (row === productRow) {
        viewedId = reportView(query);
      }
    }
  }
  await loadLists(queries, { shownIds: rows.filter(isDisplayed).flatMap((row) => row.itemIds), viewedId });
}

/** Sorts rows from top to bottom. Hidden ones come last, so that one for another screen size takes no item away. */
function compareRows(a: PageRow, b: PageRow): number {
  const byPosition = a.compareDocumentPosition(b) & Node.DOCUMENT_POSITION_FOLLOWING ? -1 : 1;
  return Number(isDisplayed(b)) - Number(isDisplayed(a)) || byPosition;
}

function isDisplayed(row: PageRow): boolean {
  return row.getClientRects().length > 0;
}

/** Reports the view of a row's item and returns its id, unless that has been done or the visitor has not consented. */
function reportView({ options, connection, userId }: RowQuery): string | undefined {
  const view = `${connection.visitorId} ${options.item}`;
  if (userId === undefined || view === reportedView) {
    return undefined;
  }
  reportedView = view;
  new EventReporter(connection).track({ user_id: userId, item_id: options.item!, type: "view" });
  return options.item;
}
