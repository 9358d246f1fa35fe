// Builds the request for a row. The playground, a scenario's preview, "Why not" and the snippet all get theirs here.
//
// As on a shop's page, the request only describes the page view. The rules go to the server as a scenario, so that it
// chooses the kind of list, the fallback and the length as it does for visitors.

import type { ListKind, RecommendRequest, Scenario } from "@docent/client";
import { type PageProducts, toPageFields } from "@/row/pageFields";

/** What a page knows when it asks for a row. An empty text counts as absent. */
export interface PageView extends PageProducts {
  userId?: string;
  text?: string;
  /** Default: now. */
  at?: string;
}

export type PageInput = "user" | "item" | "cart" | "text";

/** The body of a preview. With an item's id, it is that of an explanation. */
export interface ListQuery {
  draft: Scenario;
  request: RecommendRequest;
  /** Undefined for the live version. */
  version?: number;
  as_browser?: boolean;
}

export interface ListSource {
  rules: Scenario;
  /** The scenario that the rules stand for. */
  scenarioName?: string;
  version?: number;
  /** Whether the list has the limits of the script tag's key, instead of being that of a shop's backend. */
  isForTag?: boolean;
}

/** What each kind of list is about. Without it, a page gets the fallback or no row. */
const REQUIRED_INPUTS: Record<ListKind, PageInput | undefined> = {
  recommendations: undefined,
  similar: "item",
  bought_together: "cart",
  buy_again: "user",
  recently_viewed: "user",
  continue: "user",
  because_you_viewed: "user",
  latest: undefined,
  popular: undefined,
  trending: undefined,
  none: undefined,
};

export function requiredInput(kind: ListKind | null | undefined): PageInput | undefined {
  return REQUIRED_INPUTS[kind ?? "recommendations"];
}

/** Returns what the scenario's kind of list needs and the page lacks. A product and a cart stand in for each other. */
export function findMissingInput({ list }: Scenario, view: PageView): "product" | "user" | undefined {
  const input = requiredInput(list);
  if (input === undefined) {
    return undefined;
  }
  if (input === "user") {
    return view.userId?.trim() ? undefined : "user";
  }
  return view.itemId || view.cart?.length ? undefined : "product";
}

export function buildListQuery({ rules, scenarioName, version, isForTag }: ListSource, view: PageView): ListQuery {
  const { revision: _, ...draft } = rules;
  const request = {
    scenario: scenarioName,
    user_id: view.userId?.trim() || undefined,
    ...toPageFields(view),
    text: view.text?.trim() || undefined,
    at: view.at,
  };
  return { draft, request, version, as_browser: isForTag || undefined };
}

/** Returns the options with which the script tag sends the same request. It knows the visitor by itself. */
export function toTagOptions(scenarioName: string, { itemId = "", cart = [] }: PageProducts): Record<string, string> {
  return { scenario: scenarioName, item: itemId, cart: cart.join(",") };
}
