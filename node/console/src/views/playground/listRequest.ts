// The playground's form, and the page view that it stands for.

import type { ListKind, Scenario } from "@docent/client";
import type { PickedItem } from "@/catalog/ItemPicker";
import {
  buildListQuery,
  findMissingInput,
  type ListQuery,
  type ListSource,
  type PageInput,
  type PageView,
  requiredInput,
} from "@/lists/listQuery";

/** The three ways to ask for personal picks, each with its inputs. The first input is required. */
const PERSONAL_MODES = {
  user: ["user"],
  basket: ["cart"],
  text: ["text", "user"],
} satisfies Record<string, PageInput[]>;

/** What the playground shows apart from the kind of list that the rules choose. */
export type PlaygroundMode = keyof typeof PERSONAL_MODES | "rows" | "onboarding";

export type ListChoice = PlaygroundMode | Exclude<ListKind, "recommendations">;

export const LIST_LABELS: Record<ListChoice, string> = {
  user: "For a user",
  basket: "For a basket",
  similar: "Similar items",
  bought_together: "Bought together",
  buy_again: "Buy again",
  recently_viewed: "Recently viewed",
  continue: "Continue",
  because_you_viewed: "Because you viewed",
  text: "For a text",
  latest: "Latest",
  popular: "Popular",
  trending: "Trending",
  none: "No row",
  rows: "Rows of a page",
  onboarding: "To ask a new user about",
};

/** Whom or what both lists are for. What a list does not take is kept, so that switching back loses nothing. */
export interface ListSubject {
  mode: PlaygroundMode;
  userId: string;
  /** A list for one item takes the last. */
  items: PickedItem[];
  text: string;
}

/** What makes one list differ from the other. Its rules include the kind of list and the length. */
export interface ListSettings extends ListSource {
  /** The scenario `scenarioName` as it was when the rules were copied or saved. Replacing it expects this revision. */
  base?: Scenario;
}

export function isMode(choice: ListChoice): choice is PlaygroundMode {
  return choice in PERSONAL_MODES || choice === "rows" || choice === "onboarding";
}

/** Returns what the control "Kind of list" shows for these rules. */
export function findListChoice({ mode }: ListSubject, { list }: Scenario): ListChoice {
  const isFixed = mode === "rows" || mode === "onboarding";
  return isFixed || list == null || list === "recommendations" ? mode : list;
}

function listOwnInputs(choice: ListChoice): PageInput[] {
  if (choice === "rows") {
    return ["user", "item"];
  }
  if (choice === "onboarding") {
    return [];
  }
  if (isMode(choice)) {
    return PERSONAL_MODES[choice];
  }
  const input = requiredInput(choice);
  return input === undefined ? [] : [input];
}

/** Returns the inputs that a list takes. A scenario's conditions and fallback can depend on any user and product. */
export function listInputs(subject: ListSubject, { rules, scenarioName }: ListSettings): PageInput[] {
  const choice = findListChoice(subject, rules);
  const inputs = listOwnInputs(choice);
  if (scenarioName === undefined || choice === "rows" || choice === "onboarding") {
    return inputs;
  }
  return inputs.includes("cart") ? [...inputs, "user"] : [...inputs, "user", "item"];
}

export function toPageView({ userId, items, text }: ListSubject, inputs: PageInput[]): PageView {
  const itemIds = items.map(({ id }) => id);
  return {
    userId: inputs.includes("user") ? userId.trim() : undefined,
    itemId: inputs.includes("item") ? itemIds.at(-1) : undefined,
    cart: inputs.includes("cart") ? itemIds : undefined,
    text: inputs.includes("text") ? text.trim() : undefined,
  };
}

/** Returns the rules without the fields that are blank in the form. */
export function withoutBlanks({ revision: _, ...rules }: Scenario): Scenario {
  const boost = rules.boost?.filter(({ filter }) => filter.trim() !== "");
  return {
    ...rules,
    filter: rules.filter?.trim() ? rules.filter : undefined,
    boost: boost?.length ? boost : undefined,
    boost_formula: rules.boost_formula?.trim() ? rules.boost_formula : undefined,
  };
}

/** Returns undefined while the viewer has yet to choose whom or what the list is for. */
export function buildQuery(subject: ListSubject, settings: ListSettings): ListQuery | undefined {
  const { rules, scenarioName } = settings;
  const view = toPageView(subject, listInputs(subject, settings));
  const choice = findListChoice(subject, rules);
  const isIncomplete =
    findMissingInput(rules, view) !== undefined ||
    (choice === "user" && !view.userId) ||
    (choice === "basket" && !view.cart?.length) ||
    (choice === "text" && !view.text);
  // A scenario has an answer for a page that knows nothing, such as its fallback.
  const hasAnswer = scenarioName !== undefined && (rules.fallback != null || choice === "user");
  if (isIncomplete && !hasAnswer) {
    return undefined;
  }
  return buildListQuery({ ...settings, rules: withoutBlanks(rules) }, view);
}
