// The imports that the cluster has recorded, from the console and from the command line.

import type { Import } from "@docent/client";
import { useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { formatCount, NO_VALUE } from "@/lib/format";
import { useStore } from "@/lib/store";
import { Age, Badge, Button, Card, type Column, Loaded, RelativeTime, Table } from "@/ui";
import { type FileUpload, importQueue } from "./importQueue";
import { UndoDialog, useCanUndo, useImports } from "./UndoDialog";

/** An import with its upload, if that ran in this tab. */
type ImportRow = Import & { upload?: FileUpload };

const COLUMNS: Column<ImportRow>[] = [
  { header: "No.", isSecondary: true, cell: (run) => run.number },
  { header: "Source", cell: (run) => <span className="data-text">{run.source}</span> },
  { header: "State", cell: (run) => <ImportStateBadge run={run} /> },
  { header: "Stored", kind: "number", cell: (run) => formatRows(run, "accepted") ?? "Not counted" },
  { header: "Duplicates", kind: "number", isSecondary: true, cell: (run) => formatRows(run, "duplicate") ?? NO_VALUE },
  { header: "Rejected", kind: "number", isSecondary: true, cell: (run) => formatRows(run, "rejected") ?? NO_VALUE },
  { header: "Started", kind: "number", isSecondary: true, cell: (run) => <RelativeTime timeMs={run.started_ms} /> },
];

export function PastImports() {
  const isEnabled = useIsAllowed("list_imports");
  const canUndo = useCanUndo();
  const history = useImports();
  const uploads = new Map(useStore(importQueue).map(({ upload }) => [upload?.progress?.import, upload]));
  const [runToUndo, setRunToUndo] = useState<Import>();
  if (!isEnabled || history.data?.imports.length === 0) {
    return null;
  }

  function renderUndo(run: ImportRow) {
    if (!canUndo || run.undone_ms != null || run.upload?.state === "running") {
      return null;
    }
    return (
      <Button isSmall aria-label={`Undo import ${run.number}`} onClick={() => setRunToUndo(run)}>
        Undo
      </Button>
    );
  }

  const columns: Column<ImportRow>[] = [...COLUMNS, { header: "Actions", kind: "actions", cell: renderUndo }];
  const rows = history.data?.imports.map((run) => ({ ...run, upload: uploads.get(run.number) })).reverse() ?? [];
  return (
    <Card
      title="Past imports"
      description={`Imports of users are not recorded, and cannot be undone.${canUndo ? "" : " Undoing needs the role operate."}`}
      actions={<Age of={history} />}
      isFlush
    >
      <Loaded from={history}>
        {() => <Table label="Past imports" columns={columns} rows={rows} rowKey={(run) => run.number} pageSize={10} />}
      </Loaded>
      {runToUndo && <UndoDialog run={runToUndo} onClose={() => setRunToUndo(undefined)} />}
    </Card>
  );
}

/** The cluster learns an import's counts at its end. Until then, only the tab that uploads the file knows them. */
function formatRows(run: ImportRow, outcome: "accepted" | "duplicate" | "rejected"): string | undefined {
  const counts = run.finished_ms == null ? run.upload?.progress?.counts : run;
  return counts && formatCount(counts[outcome]);
}

function ImportStateBadge({ run }: { run: ImportRow }) {
  if (run.undone_ms != null) {
    return <Badge>Undone</Badge>;
  }
  if (run.upload?.state === "running") {
    return <Badge tone="accent">Importing</Badge>;
  }
  if (run.source.startsWith("connect database ")) {
    return <Badge>Connector</Badge>;
  }
  return run.finished_ms == null ? <Badge tone="warning">Not finished</Badge> : <Badge tone="good">Finished</Badge>;
}
