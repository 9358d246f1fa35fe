// Describes scenarios in a merchandiser's words.

import type { ListKind, RuleCondition, Scenario } from "@docent/client";
import { formatName, formatPercent, formatTime, pluralize } from "@/lib/format";
import { LIST_KINDS } from "@/lib/listKinds";
import { OPERATOR_LABELS, parseClauses } from "./clauses";
import { labelField } from "./ruleFields";

export const KIND_CHOICES = Object.entries(LIST_KINDS).map(([kind, { label }]) => ({ value: kind as ListKind, label }));

/** One setting or rule. If it has an item, the item's title goes before the text. */
export interface ScenarioLine {
  text: string;
  itemId?: string;
}

function describeFilter(filter: string): string {
  const clauses = parseClauses(filter)?.map(({ field, operator, literal }) =>
    `${labelField(field).toLowerCase()} ${OPERATOR_LABELS[operator]} ${literal}`.trim(),
  );
  return clauses?.join(" and ") ?? filter;
}

export function hasEnded(when: RuleCondition | null | undefined, nowMs = Date.now()): boolean {
  return when?.until != null && new Date(when.until).getTime() <= nowMs;
}

function describeWhen(when: RuleCondition | null | undefined): string {
  const from = when?.from ? `, from ${formatTime(new Date(when.from).getTime())}` : "";
  const until = when?.until ? `, until ${formatTime(new Date(when.until).getTime())}` : "";
  const condition = when?.condition ? `, if ${describeFilter(when.condition)}` : "";
  return from + until + condition + (hasEnded(when) ? " (ended)" : "");
}

/** Describes the options that the form has no field for. */
export function describeOtherOptions(scenario: Scenario): string[] {
  const { revision, list, fallback, n, filter, filters, pins, boost, reserve, caps, boost_formula, ...rest } = scenario;
  const setOptions = Object.entries(rest).filter(([, value]) => value != null);
  return setOptions.map(([name, value]) => `${formatName(name)}: ${JSON.stringify(value)}`);
}

export function describeScenario(scenario: Scenario): ScenarioLine[] {
  const settings = [
    scenario.list && `Kind of list: ${LIST_KINDS[scenario.list].label}`,
    scenario.fallback && `Fallback: ${LIST_KINDS[scenario.fallback].label}`,
    scenario.n && `Length: ${scenario.n}`,
    scenario.filter && `Only items where ${describeFilter(scenario.filter)}`,
    scenario.boost_formula && `Formula: ${scenario.boost_formula}`,
    ...describeOtherOptions(scenario),
  ];
  const lines: ScenarioLine[] = settings.flatMap((text) => (text ? [{ text }] : []));
  for (const { item_id, position, when } of scenario.pins ?? []) {
    lines.push({ itemId: String(item_id), text: `pinned to position ${position}${describeWhen(when)}` });
  }
  for (const { filter, when } of scenario.filters ?? []) {
    lines.push({ text: `Only items where ${describeFilter(filter)}${describeWhen(when)}` });
  }
  for (const { filter, factor, when } of scenario.boost ?? []) {
    lines.push({ text: `Boost ×${factor} where ${describeFilter(filter)}${describeWhen(when)}` });
  }
  for (const { filter, count, share, when } of scenario.reserve ?? []) {
    const amount = share == null ? pluralize(count ?? 0, "place") : formatPercent(share, 1);
    lines.push({ text: `Reserve ${amount} where ${describeFilter(filter)}${describeWhen(when)}` });
  }
  for (const { by, max, within, when } of scenario.caps ?? []) {
    const range = within == null ? "" : ` among the first ${within}`;
    lines.push({ text: `At most ${max} of each ${by}${range}${describeWhen(when)}` });
  }
  return lines;
}

interface DatedRule {
  when?: RuleCondition | null;
}

function countCurrent(rules: DatedRule[] | null | undefined): number {
  return rules?.filter(({ when }) => !hasEnded(when)).length ?? 0;
}

/** Counts the rules, as in "2 pins, 1 cap, 1 ended rule". */
export function summarizeRules({ pins, filter, filters, boost, reserve, caps, boost_formula }: Scenario): string {
  const allRules = [pins, filters, boost, reserve, caps].flatMap((rules): DatedRule[] => rules ?? []);
  const counts = {
    pin: countCurrent(pins),
    filter: countCurrent(filters) + (filter ? 1 : 0),
    boost: countCurrent(boost),
    reserve: countCurrent(reserve),
    cap: countCurrent(caps),
    formula: boost_formula ? 1 : 0,
    "ended rule": allRules.length - countCurrent(allRules),
  };
  const parts = Object.entries(counts).flatMap(([noun, count]) => (count ? [pluralize(count, noun)] : []));
  return parts.join(", ") || "None";
}
