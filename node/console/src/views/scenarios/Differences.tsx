// What one version of a scenario adds to another, and what it removes.

import type { Scenario } from "@docent/client";
import { ItemTitle } from "@/catalog/ItemSummary";
import { Badge } from "@/ui";
import { describeScenario, type ScenarioLine } from "./wording";

function findLinesOnlyIn(scenario: Scenario, other: Scenario): ScenarioLine[] {
  const lines = describeScenario(scenario);
  for (const { text, itemId } of describeScenario(other)) {
    const index = lines.findIndex((line) => line.text === text && line.itemId === itemId);
    if (index !== -1) {
      lines.splice(index, 1);
    }
  }
  return lines;
}

export function Differences({ before, after }: { before: Scenario; after: Scenario }) {
  const removed = findLinesOnlyIn(before, after);
  const lines = [...removed, ...findLinesOnlyIn(after, before)];
  if (lines.length === 0) {
    return <p className="muted">No rule is added or removed.</p>;
  }
  return (
    <ul className="plain-list scenario-differences">
      {lines.map(({ text, itemId }, index) => (
        <li key={index}>
          {index < removed.length ? <Badge tone="warning">Removes</Badge> : <Badge tone="good">Adds</Badge>}{" "}
          {itemId !== undefined && <ItemTitle id={itemId} />} {text}
        </li>
      ))}
    </ul>
  );
}
