// Advises to undo an earlier import of a file before it is imported with another reading.

import type { Import } from "@docent/client";
import { useState } from "react";
import { Button, Notice } from "@/ui";
import { nameOf, type QueuedFile } from "./importQueue";
import { UndoDialog, useCanUndo, useImports } from "./UndoDialog";

export function EarlierImport({ entry }: { entry: QueuedFile }) {
  const [runToUndo, setRunToUndo] = useState<Import>();
  const canUndo = useCanUndo();
  const imports = useImports().data?.imports ?? [];
  const ownRun = imports.find((run) => run.number === entry.importNumber && !run.undone_ms);
  const run = ownRun ?? imports.findLast((run) => run.source === `upload ${nameOf(entry)}` && !run.undone_ms);
  const action = canUndo && <Button onClick={() => setRunToUndo(run)}>Undo it first</Button>;
  return (
    <>
      {run && (
        <Notice
          tone={ownRun ? "warning" : "neutral"}
          title={`${ownRun ? "This file" : "A file of this name"} was imported as no. ${run.number}`}
          action={action}
        >
          If that import read a column wrongly, undo it first. Otherwise both readings may be stored.
        </Notice>
      )}
      {runToUndo && <UndoDialog run={runToUndo} onClose={() => setRunToUndo(undefined)} />}
    </>
  );
}
