// Undoes an import after a confirmation.

import type { Import, UndoCounts } from "@docent/client";
import { useRef, useState } from "react";
import { client } from "@/api/client";
import { formatList, pluralize } from "@/lib/format";
import { ActionDialog, Notice, showToast } from "@/ui";
import { forgetUpload } from "./importQueue";

export function UndoDialog({ run, allRuns, onClose }: { run: Import; allRuns: Import[]; onClose(): void }) {
  const [progress, setProgress] = useState<UndoCounts>();
  const runningUndo = useRef<AbortController>(undefined);
  // An event records only its first import. The duplicates of an unfinished import have not been counted.
  const laterRuns = allRuns.filter((later) => later.number > run.number && !later.undone_ms);
  const overlapping = laterRuns.filter((later) => later.duplicate > 0 || later.finished_ms == null);

  async function undo(): Promise<string> {
    runningUndo.current = new AbortController();
    forgetUpload(run.number);
    let counts!: UndoCounts;
    try {
      for await (counts of client.imports.undo(run.number, { signal: runningUndo.current.signal })) {
        setProgress(counts);
      }
    } finally {
      runningUndo.current = undefined;
    }
    if (counts.expired_items > 0) {
      const items = pluralize(counts.expired_items, "item");
      throw new Error(`${items} cannot be reverted after so many later imports; everything else is undone`);
    }
    return `Import ${run.number} is undone: ${describeCounts(counts)}.`;
  }

  function close() {
    if (runningUndo.current !== undefined) {
      runningUndo.current.abort();
      showToast(`Import ${run.number} is only partly undone. Undo it again for the rest.`, "warning");
    }
    onClose();
  }

  return (
    <ActionDialog
      title={`Undo import ${run.number}?`}
      confirmLabel="Undo import"
      isDangerous
      onConfirm={undo}
      onClose={close}
    >
      <strong className="data-text">{run.source}</strong>
      <p>
        This deletes the events and items that the import added, and reverts its changes to other items. You can import
        the file again afterwards. Models keep what they have learned until you train again.
      </p>
      {run.finished_ms == null && (
        <Notice tone="warning">This import has not finished. If it is still running elsewhere, stop it first.</Notice>
      )}
      {overlapping.length > 0 && (
        <Notice tone="warning">
          Later imports may have skipped some of these events as duplicates. To keep those, repeat no.{" "}
          {formatList(overlapping.map(({ number }) => number))} afterwards.
        </Notice>
      )}
      {progress && <Notice tone="neutral">So far: {describeCounts(progress)}.</Notice>}
    </ActionDialog>
  );
}

function describeCounts(counts: UndoCounts): string {
  const parts = [`${pluralize(counts.deleted_events, "event")} and ${pluralize(counts.deleted_items, "item")} deleted`];
  if (counts.reverted_items > 0) {
    parts.push(`${pluralize(counts.reverted_items, "item")} reverted`);
  }
  if (counts.changed_items > 0) {
    parts.push(`${pluralize(counts.changed_items, "item")} left with later changes`);
  }
  return parts.join(", ");
}
