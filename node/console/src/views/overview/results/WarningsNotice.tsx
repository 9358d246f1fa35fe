// Says what a report lacks.

import type { ResultsWarning } from "@docent/client";
import { ApiText, Notice } from "@/ui";

/** One dead node causes a warning for each of its shards. */
const MAX_OPEN_WARNINGS = 3;

/** Returns true if the cluster has more than the report shows. Other warnings are about the events that it gets. */
export function isAboutCounting({ kind }: ResultsWarning): boolean {
  return ["missing_shard", "outdated", "incomplete_items"].includes(kind);
}

export function WarningsNotice({ warnings }: { warnings: ResultsWarning[] }) {
  if (warnings.length === 0) {
    return null;
  }
  const messages = warnings.map(({ message }) => (
    <p key={message}>
      <ApiText text={message} />
    </p>
  ));
  const others = messages.slice(MAX_OPEN_WARNINGS);
  return (
    <Notice tone="warning" title={warnings.some(isAboutCounting) ? "These figures are incomplete" : undefined}>
      {messages.slice(0, MAX_OPEN_WARNINGS)}
      {others.length > 0 && (
        <details className="results-warnings">
          <summary>{others.length} more</summary>
          {others}
        </details>
      )}
    </Notice>
  );
}
