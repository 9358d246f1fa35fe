// Tells an editor that somebody else has saved or deleted the scenario meanwhile.

import type { Scenario } from "@docent/client";
import { Button, Notice } from "@/ui";
import { Differences } from "./Differences";

interface ConflictNoticeProps {
  /** The version with which the editing began. */
  base: Scenario;
  /** Undefined if the scenario was deleted. */
  saved: Scenario | undefined;
  onKeepChanges(): void;
}

export function ConflictNotice({ base, saved, onKeepChanges }: ConflictNoticeProps) {
  return (
    <Notice
      tone="warning"
      title={`This scenario was ${saved ? "changed" : "deleted"} while you were editing it`}
      action={<Button onClick={onKeepChanges}>Keep my changes</Button>}
    >
      {saved && <Differences before={base} after={saved} />}
      {saved && "If you have changed the same kind of rule, such as the pins, yours replace these."}
    </Notice>
  );
}
