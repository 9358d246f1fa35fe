// Marks a rule whose dates keep it from applying now.

import type { RuleCondition } from "@docent/client";
import { useNow } from "@/lib/useNow";
import { Badge } from "@/ui";
import { hasEnded } from "./wording";

export function PeriodBadge({ when }: { when: RuleCondition }) {
  const nowMs = useNow();
  if (hasEnded(when, nowMs)) {
    return <Badge tone="warning">Ended</Badge>;
  }
  return when.from != null && new Date(when.from).getTime() > nowMs ? <Badge tone="accent">Starts later</Badge> : null;
}
