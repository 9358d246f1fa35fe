// Compares and combines versions of a scenario.

import type { Scenario } from "@docent/client";

/** Returns JSON that does not depend on the order of fields. */
function toCanonicalJson(value: unknown): string {
  return JSON.stringify(value, (_, part) => {
    if (typeof part !== "object" || part === null || Array.isArray(part)) {
      return part;
    }
    return Object.fromEntries(Object.entries(part).sort(([first], [second]) => first.localeCompare(second)));
  });
}

/** Returns the options in which two versions differ. The revision is not one. */
export function findChangedOptions(before: Scenario, after: Scenario): (keyof Scenario)[] {
  const options = Object.keys({ ...before, ...after }) as (keyof Scenario)[];
  return options.filter(
    (name) => name !== "revision" && toCanonicalJson(before[name]) !== toCanonicalJson(after[name]),
  );
}

/** Applies the changes from `base` to `edited` to a newer version. An option that both have changed is `edited`'s. */
export function reapplyChanges(base: Scenario, edited: Scenario, newer: Scenario): Scenario {
  const changes = findChangedOptions(base, edited).map((name) => [name, edited[name]]);
  return { ...newer, ...Object.fromEntries(changes) };
}
