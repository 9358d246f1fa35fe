// The notes, warnings and rejected lines that a preview or an upload reports.

import type { ImportWarning, RejectedLine } from "@docent/client";
import { formatCount, NO_VALUE, pluralize } from "@/lib/format";
import { type Column, Notice, Table, ApiText } from "@/ui";

const REJECTED_COLUMNS: Column<RejectedLine>[] = [
  { header: "Line", cell: (rejected) => formatCount(rejected.line) },
  { header: "Field", isSecondary: true, cell: (rejected) => rejected.field ?? NO_VALUE },
  {
    header: "Reason",
    cell: (rejected) => (
      <span className="data-text">
        <ApiText text={rejected.message} />
      </span>
    ),
  },
];

export function ImportMessages({ notes, warnings }: { notes: string[]; warnings: ImportWarning[] }) {
  return (
    <>
      {notes.length > 0 && (
        <ul className="import-notes muted small">
          {notes.map((note) => (
            <li key={note}>
              <ApiText text={note} />
            </li>
          ))}
        </ul>
      )}
      {warnings.map(({ message, count }) => (
        <Notice key={message} tone="warning">
          <ApiText text={message} /> ({pluralize(count, "row")})
        </Notice>
      ))}
    </>
  );
}

/** `totalCount` includes the rejected lines that are not in `lines`. */
export function RejectedLines({
  title,
  lines,
  totalCount,
}: {
  title: string;
  lines: RejectedLine[];
  totalCount: number;
}) {
  return (
    <div className="stack tight">
      <h3>{title}</h3>
      <div className="framed-table">
        <Table
          label="Rejected lines"
          columns={REJECTED_COLUMNS}
          rows={lines}
          rowKey={(_, index) => index}
          pageSize={5}
        />
      </div>
      {totalCount > lines.length && (
        <p className="muted small">Only the first {formatCount(lines.length)} are listed.</p>
      )}
    </div>
  );
}
