// What a previewed list lacks: a model, some shards, or whatever its warnings name.

import type { RecommendResponse } from "@docent/client";
import { hrefTo } from "@/lib/route";
import { ApiText, LinkButton, Notice } from "@/ui";

export function ResponseNotices({ response: { model, coverage, warnings } }: { response: RecommendResponse }) {
  const degradations = coverage.degraded.map(({ kind, shard }) => `${shard} (${kind.replace("_", " ")})`);
  return (
    <div className="list-notices stack tight">
      {model.version === 0 && (
        <Notice
          action={
            <LinkButton isSmall href={hrefTo(["models"], { train: 1 })}>
              Train a model
            </LinkButton>
          }
        >
          No model is live, so lists are not personalized.
        </Notice>
      )}
      {degradations.length > 0 && (
        <Notice tone="warning" title="This list is incomplete">
          Affected shards: {degradations.join(", ")}.
        </Notice>
      )}
      {warnings.map((warning) => (
        <Notice key={warning} tone="neutral">
          <ApiText text={warning} />
        </Notice>
      ))}
    </div>
  );
}
