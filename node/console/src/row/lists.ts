// Requests the lists of a page's rows, in as few calls as their keys allow and without an item twice.

import type { RecommendResponse, RecommendResult } from "@docent/client";
import { post, type RowConnection } from "./api";
import { toPageFields } from "./pageFields";

/** The limits of one call. */
const MAX_ROWS = 10;
const MAX_EXCLUDED_ITEMS = 1000;

/** A row that waits for its list. */
export interface RowQuery {
  options: DOMStringMap;
  connection: RowConnection;
  /** Absent without consent. */
  userId: string | undefined;
  onList(list: RecommendResponse): void;
  onError(error: unknown): void;
}

/** What the rows of a page have in common. */
export interface PageContext {
  /** The items that the page shows. Those of each new list are added. */
  shownIds: string[];
  /** The item whose view is on its way to Docent. */
  viewedId?: string;
}

/** Answers each query. Earlier ones choose their items first. */
export async function loadLists(queries: RowQuery[], page: PageContext): Promise<void> {
  while (queries.length > 0) {
    const { connection, userId } = queries[0]!;
    const ofSameCaller = queries.filter((query) => query.connection.key === connection.key && query.userId === userId);
    const batch = ofSameCaller.slice(0, MAX_ROWS);
    await loadBatch(batch, page);
    queries = queries.filter((query) => !batch.includes(query));
  }
}

async function loadBatch(batch: RowQuery[], page: PageContext): Promise<void> {
  const { connection, userId } = batch[0]!;
  let rows: object[] | undefined;
  try {
    rows = batch.map((query) => buildRequest(query.options, page));
    const response = await post(connection, "recommend:rows", { user_id: userId, rows });
    for (const [index, { answer, error }] of (response as { results: RecommendResult[] }).results.entries()) {
      if (answer) {
        page.shownIds.push(...answer.items.map((item) => item.id));
        batch[index]!.onList(answer);
      } else {
        batch[index]!.onError(error?.message);
      }
    }
  } catch (error) {
    // One row with wrong options fails the whole call.
    const status = (error as Error).cause;
    const isRefused = rows === undefined || status === 400 || status === 403;
    for (const query of batch) {
      if (isRefused && batch.length > 1) {
        await loadBatch([query], { shownIds: page.shownIds });
      } else {
        query.onError(error);
      }
    }
  }
}

/** Says what the page knows, and leaves the kind of list to the scenario. Throws if an option is missing or invalid. */
function buildRequest(options: DOMStringMap, { shownIds, viewedId }: PageContext): object {
  if (!options.key || !options.scenario) {
    throw new Error("a row needs data-key and data-scenario");
  }
  return {
    scenario: options.scenario,
    ...toPageFields({ itemId: options.item, cart: parseCart(options.cart ?? "") }),
    store: options.store || undefined,
    explain: options.reasons !== undefined && options.reasons !== "false",
    pending_events: viewedId === undefined ? undefined : [{ item_id: viewedId, type: "view" }],
    exclude_ids: shownIds.length > 0 ? shownIds.slice(-MAX_EXCLUDED_ITEMS) : undefined,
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
