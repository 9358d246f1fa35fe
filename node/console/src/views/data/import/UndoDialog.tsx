// Undoes an import after showing what that would do, and then shows what it did.

import type { Import, UndoCounts } from "@docent/client";
import { useQuery } from "@tanstack/react-query";
import { useRef, useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { useAction } from "@/api/useAction";
import { usePolled } from "@/api/usePolled";
import { formatList, pluralize } from "@/lib/format";
import { ApiText, Button, Dialog, ErrorNotice, Notice, showToast, type Tone } from "@/ui";
import { forgetUpload } from "./importQueue";

type UndoAccount = UndoCounts & { notes: string[] };

export function useImports() {
  const isEnabled = useIsAllowed("list_imports");
  return usePolled(["imports"], (signal) => client.imports.list({ signal }), { isEnabled });
}

export function useCanUndo(): boolean {
  // The role `catalog` alone cannot undo an upload, because that looks for its events.
  const canReadEvents = useIsAllowed("export_events");
  return useIsAllowed("undo_import") && canReadEvents;
}

export function UndoDialog({ run, onClose }: { run: Import; onClose(): void }) {
  const [progress, setProgress] = useState<UndoAccount>();
  const runningUndo = useRef<AbortController>(undefined);
  const undo = useAction(runUndo);
  const hasStarted = undo.isRunning || undo.result !== undefined || undo.error !== undefined;

  async function runUndo(): Promise<UndoAccount> {
    runningUndo.current = new AbortController();
    let account!: UndoAccount;
    try {
      for await (account of client.imports.undo(run.number, { signal: runningUndo.current.signal })) {
        setProgress(account);
      }
    } finally {
      runningUndo.current = undefined;
    }
    return account;
  }

  function close() {
    if (runningUndo.current !== undefined) {
      runningUndo.current.abort();
      showToast(`Import ${run.number} is only partly undone. Undo it again for the rest.`, "warning");
    }
    if (hasStarted) {
      forgetUpload(run.number);
    }
    onClose();
  }

  if (undo.result !== undefined) {
    const isComplete = undo.result.expired_items === 0;
    return (
      <Dialog key="done" title={`Import ${run.number} is ${isComplete ? "undone" : "partly undone"}`} onClose={close}>
        <Account tone={isComplete ? "good" : "warning"} title="What the undo did" account={undo.result} />
        <div className="row end">
          <Button variant="primary" onClick={close}>
            Done
          </Button>
        </div>
      </Dialog>
    );
  }
  return (
    <Dialog key="question" title={`Undo import ${run.number}?`} onClose={close}>
      <strong className="data-text">{run.source}</strong>
      <p>
        This deletes what the import added, and restores the orders, items and settings of the schema that it changed.
        You can import the file again afterwards. Models keep what they have learned until you train again.
      </p>
      {!hasStarted && <DryRun number={run.number} />}
      {progress && <Account tone="neutral" title="So far" account={progress} />}
      {undo.error && <ErrorNotice error={undo.error} />}
      <div className="row end">
        <Button onClick={close}>Cancel</Button>
        <Button variant="danger" isBusy={undo.isRunning} onClick={() => undo.run()}>
          Undo import
        </Button>
      </div>
    </Dialog>
  );
}

/** The count ends when this is no longer shown. */
function DryRun({ number }: { number: number }) {
  async function count({ signal }: { signal: AbortSignal }): Promise<UndoAccount> {
    let account!: UndoAccount;
    for await (account of client.imports.undo(number, { dryRun: true, signal }));
    return account;
  }

  const { data, error } = useQuery({ queryKey: ["undo", number], queryFn: count, gcTime: 0, staleTime: Infinity });
  if (error) {
    return <ErrorNotice error={error} />;
  }
  if (data === undefined) {
    return <Notice tone="neutral">Counting what the undo would change…</Notice>;
  }
  return <Account tone="neutral" title="What the undo would do" account={data} />;
}

function Account({ tone, title, account }: { tone: Tone; title: string; account: UndoAccount }) {
  return (
    <Notice tone={tone} title={title}>
      <ul className="import-notes">
        {describeCounts(account).map((line) => (
          <li key={line}>{line}.</li>
        ))}
        {account.notes.map((note) => (
          <li key={note}>
            <ApiText text={note} />
          </li>
        ))}
      </ul>
    </Notice>
  );
}

function describeCounts(counts: UndoCounts): string[] {
  const outcomes = [
    { count: counts.restored_orders, noun: "order", outcome: "restored" },
    { count: counts.restored_events, noun: "event", outcome: "restored" },
    { count: counts.kept_events, noun: "event", outcome: "kept, because another import has the same" },
    { count: counts.reverted_items, noun: "item", outcome: "reverted" },
    { count: counts.changed_items, noun: "item", outcome: "left with later changes" },
    { count: counts.expired_items, noun: "item", outcome: "not reverted, because too many imports came later" },
  ];
  const deleted = formatList([pluralize(counts.deleted_events, "event"), pluralize(counts.deleted_items, "item")]);
  const others = outcomes.filter(({ count }) => count > 0);
  return [`${deleted} deleted`, ...others.map(({ count, noun, outcome }) => `${pluralize(count, noun)} ${outcome}`)];
}
