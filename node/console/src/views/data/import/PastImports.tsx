// The imports that the cluster has recorded, from the console and from the command line.

import type { Import } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { formatCount } from "@/lib/format";
import { Age, Badge, Card, type Column, Loaded, RelativeTime, Table } from "@/ui";

const COLUMNS: Column<Import>[] = [
  { header: "No.", cell: (run) => run.number },
  { header: "Source", cell: (run) => <span className="data-text">{run.source}</span> },
  { header: "State", cell: (run) => <ImportStateBadge run={run} /> },
  { header: "Stored", kind: "number", cell: (run) => formatCount(run.accepted) },
  { header: "Duplicates", kind: "number", isSecondary: true, cell: (run) => formatCount(run.duplicate) },
  { header: "Rejected", kind: "number", isSecondary: true, cell: (run) => formatCount(run.rejected) },
  { header: "Started", kind: "number", isSecondary: true, cell: (run) => <RelativeTime timeMs={run.started_ms} /> },
];

export function PastImports() {
  const isEnabled = useIsAllowed("list_imports");
  const history = usePolled(["imports"], (signal) => client.imports.list({ signal }), { isEnabled });
  if (!isEnabled || history.data?.imports.length === 0) {
    return null;
  }
  return (
    <Card
      title="Past imports"
      description={
        <>
          Revert one with <code>docent imports undo NUMBER</code>.
        </>
      }
      actions={<Age of={history} />}
      isFlush
    >
      <Loaded from={history}>
        {({ imports }) => (
          <Table
            label="Past imports"
            columns={COLUMNS}
            rows={imports.toSorted((first, second) => second.number - first.number)}
            rowKey={(run) => run.number}
            pageSize={10}
          />
        )}
      </Loaded>
    </Card>
  );
}

function ImportStateBadge({ run }: { run: Import }) {
  if (run.undone_ms != null) {
    return <Badge>Undone</Badge>;
  }
  return run.finished_ms == null ? <Badge tone="warning">Not finished</Badge> : <Badge tone="good">Finished</Badge>;
}
