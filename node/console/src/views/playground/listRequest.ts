// Turns the playground's form into a request, and the request into a `curl` command.

import type { RecommendRequest, Scenario } from "@docent/client";
import type { PickedItem } from "@/catalog/ItemPicker";

/** The kinds of lists, each with what it is for: a user, one item, a basket or a text, and a window of time. */
export const LIST_KINDS = {
  user: { label: "For a user", inputs: ["user"] },
  basket: { label: "For a basket", inputs: ["basket"] },
  similar: { label: "Similar items", inputs: ["item"] },
  bought_together: { label: "Bought together", inputs: ["basket"] },
  buy_again: { label: "Buy again", inputs: ["user"] },
  recently_viewed: { label: "Recently viewed", inputs: ["user"] },
  continue: { label: "Continue", inputs: ["user"] },
  because_you_viewed: { label: "Because you viewed", inputs: ["user"] },
  text: { label: "For a text", inputs: ["text", "user"] },
  latest: { label: "Latest", inputs: [] as string[] },
  popular: { label: "Popular", inputs: ["window"] },
  trending: { label: "Trending", inputs: ["window"] },
  rows: { label: "Rows of a page", inputs: ["user", "item"] },
  onboarding: { label: "To ask a new user about", inputs: [] as string[] },
};

/** Whom or what both lists are for. The fields of the other kinds are kept, so that switching back loses nothing. */
export interface ListSubject {
  kind: keyof typeof LIST_KINDS;
  userId: string;
  /** A list for one item takes the last. */
  items: PickedItem[];
  text?: string;
  /** Empty for the list's default. */
  window: string;
  itemCount: number;
}

/** What makes one list differ from the other. */
export interface ListSettings {
  /** Undefined for the live version. */
  version?: number;
  /** The scenario from which the rules were copied, or under which they were last saved. */
  scenarioName?: string;
  /** That scenario as it was then. Replacing it expects this revision. */
  base?: Scenario;
  rules: Scenario;
}

/** Returns the rules without the fields that are blank in the form. */
export function withoutBlanks({ revision: _, ...rules }: Scenario): Scenario {
  const boost = rules.boost?.filter(({ filter }) => filter.trim() !== "");
  return {
    ...rules,
    filter: rules.filter?.trim() ? rules.filter : undefined,
    boost: boost?.length ? boost : undefined,
    boost_formula: rules.boost_formula?.trim() ? rules.boost_formula : undefined,
    diversity: rules.diversity || undefined,
    serendipity: rules.serendipity || undefined,
    exploration: rules.exploration || undefined,
  };
}

/** Returns the request for a list, or undefined if the subject is incomplete or needs another call. */
export function buildRequest(subject: ListSubject, rules: Scenario): RecommendRequest | undefined {
  // The playground chooses the kind of list itself, and a request cannot have a fallback.
  const { list, fallback, ...requestRules } = withoutBlanks(rules);
  const options = { ...requestRules, n: subject.itemCount };
  const { kind, userId } = subject;
  const itemIds = subject.items.map(({ id }) => id);
  switch (kind) {
    case "user":
      return userId === "" ? undefined : { user_id: userId, ...options };
    case "buy_again":
    case "recently_viewed":
    case "continue":
    case "because_you_viewed":
      return userId === "" ? undefined : { list: kind, user_id: userId, ...options };
    case "basket":
      return itemIds.length === 0 ? undefined : { item_ids: itemIds, ...options };
    case "similar":
      return itemIds.length === 0 ? undefined : { list: kind, item_ids: itemIds.slice(-1), ...options };
    case "bought_together":
      return itemIds.length === 0 ? undefined : { list: kind, item_ids: itemIds, ...options };
    case "text":
      return subject.text?.trim() ? { text: subject.text, user_id: userId || undefined, ...options } : undefined;
    case "latest":
      return { list: kind, ...options };
    case "popular":
    case "trending":
      return { list: kind, ...options, window: subject.window || options.window };
    case "rows":
    case "onboarding":
      return undefined;
  }
}

export interface CurlTarget {
  baseUrl: string;
  needsKey: boolean;
  collection?: string;
  /** Only a preview can name a version, so a command with one calls the preview's route. */
  version: number | undefined;
}

/** Returns a command for a POSIX shell. It takes the key from a variable, so that it is safe to share. */
export function toCurlCommand(
  request: RecommendRequest,
  { baseUrl, needsKey, collection, version }: CurlTarget,
): string {
  const path = version === undefined ? "/v1/recommend" : "/v1/recommend:preview";
  const body = version === undefined ? request : { version, request };
  const lines = [`curl -sS ${quoteForShell(baseUrl + path)}`];
  if (needsKey) {
    lines.push('-H "Authorization: Bearer $DOCENT_KEY"');
  }
  if (collection !== undefined) {
    lines.push(`-H ${quoteForShell(`Docent-Collection: ${collection}`)}`);
  }
  lines.push("-H 'Content-Type: application/json'", `-d ${quoteForShell(JSON.stringify(body))}`);
  return lines.join(" \\\n  ");
}

function quoteForShell(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
