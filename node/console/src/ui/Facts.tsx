// A grid of labelled values.

import type { ReactNode } from "react";

export interface Fact {
  label: string;
  /** A fact whose value is undefined or null is left out. */
  value: ReactNode;
}

export function Facts({ facts }: { facts: Fact[] }) {
  const knownFacts = facts.filter(({ value }) => value !== undefined && value !== null);
  return (
    <dl className="facts">
      {knownFacts.map(({ label, value }) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}
