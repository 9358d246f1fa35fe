// The notes, warnings and rejected lines that a preview or an upload reports.

import type { ImportPreview, ImportWarning, RejectedLine } from "@docent/client";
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

/** The notes that ask a question, or say that the import would lose something. */
const URGENT_NOTE =
  /no timestamp found|(items|will) have no|look like orders|hold dates|give their format|needs the role|undo it by/;

/** The notes on which of the orders' products the stored catalog has. */
const CATALOG_NOTE = /the catalog has [\d,]+ of |most products will have no /;

/** Replaces the notes that a catalog, which is imported first, is about to make untrue. */
export function withoutCatalogNotes(preview: ImportPreview): ImportPreview {
  const notes = preview.notes.filter((note) => !CATALOG_NOTE.test(note));
  return { ...preview, notes: [...notes, "the file of items is imported first, and the products are looked up in it"] };
}

export function UrgentNotes({ notes }: { notes: string[] }) {
  const urgentNotes = notes.filter((note) => URGENT_NOTE.test(note));
  return urgentNotes.map((note) => (
    <Notice key={note} tone="warning">
      <ApiText text={note} />
    </Notice>
  ));
}

/** Shows the warnings, and the notes that `UrgentNotes` does not. */
export function ImportMessages({ notes, warnings }: { notes: string[]; warnings: ImportWarning[] }) {
  const otherNotes = notes.filter((note) => !URGENT_NOTE.test(note));
  return (
    <>
      {otherNotes.length > 0 && (
        <ul className="import-notes muted small">
          {otherNotes.map((note) => (
            <li key={note}>
              <ApiText text={note} />
            </li>
          ))}
        </ul>
      )}
      {warnings.length > 0 && (
        <Notice tone="warning" title="What Docent noticed">
          <ul className="import-notes">
            {warnings.map(({ message, count }) => (
              <li key={message}>
                <ApiText text={message} /> ({pluralize(count, "row")})
              </li>
            ))}
          </ul>
        </Notice>
      )}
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
