// A table of data. It scrolls sideways on a narrow screen, and shows a long list a page at a time.

import { ChevronLeft, ChevronRight } from "lucide-react";
import { type Key, type ReactNode, useState } from "react";
import { formatCount } from "@/lib/format";
import { IconButton } from "./Button";

export interface Column<Row> {
  header: string;
  cell(row: Row): ReactNode;
  /** `number` aligns to the right. `actions` does too, and keeps its header for screen readers only. */
  kind?: "number" | "actions";
  /** Whether the column is left out on a phone. */
  isSecondary?: boolean;
}

interface TableProps<Row> {
  /** Names the table for screen readers. */
  label: string;
  columns: readonly Column<Row>[];
  rows: readonly Row[];
  rowKey(row: Row, index: number): Key;
  /** Default: 50. */
  pageSize?: number;
  /** Shown instead of a table without rows. */
  empty?: ReactNode;
}

export function Table<Row>({ label, columns, rows, rowKey, pageSize = 50, empty }: TableProps<Row>) {
  const [chosenPage, setChosenPage] = useState(0);
  if (rows.length === 0 && empty !== undefined) {
    return empty;
  }

  const lastPage = Math.max(Math.ceil(rows.length / pageSize) - 1, 0);
  const page = Math.min(chosenPage, lastPage);
  const firstIndex = page * pageSize;
  const visibleRows = rows.slice(firstIndex, firstIndex + pageSize);
  return (
    <div>
      <div className="table-scroll" role="group" aria-label={label} tabIndex={0}>
        <table className="table" aria-label={label}>
          <thead>
            <tr>
              {columns.map((column, index) => (
                <th key={index} scope="col" className={columnClass(column)}>
                  <span className={column.kind === "actions" ? "visually-hidden" : undefined}>{column.header}</span>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {visibleRows.map((row, rowIndex) => (
              <tr key={rowKey(row, firstIndex + rowIndex)}>
                {columns.map((column, index) => (
                  <td key={index} className={columnClass(column)}>
                    {column.cell(row)}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {lastPage > 0 && (
        <div className="table-pager">
          {formatCount(firstIndex + 1)}–{formatCount(firstIndex + visibleRows.length)} of {formatCount(rows.length)}
          <IconButton
            icon={ChevronLeft}
            label="Previous page"
            disabled={page === 0}
            onClick={() => setChosenPage(page - 1)}
          />
          <IconButton
            icon={ChevronRight}
            label="Next page"
            disabled={page === lastPage}
            onClick={() => setChosenPage(page + 1)}
          />
        </div>
      )}
    </div>
  );
}

function columnClass({ kind, isSecondary }: Column<never>): string {
  return `${kind ?? ""} ${isSecondary ? "secondary-column" : ""}`;
}
