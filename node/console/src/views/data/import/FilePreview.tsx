// The first rows of a file as they would be stored, and what the server noticed in its sample.

import type { Event, ImportPreview, Item, User } from "@docent/client";
import { formatCount, formatList, NO_VALUE, pluralize } from "@/lib/format";
import { nameControls } from "@/lib/hints";
import { Badge, type Column, Notice, Table } from "@/ui";
import { formatAttributes, formatContext, formatTimestamp } from "../values";
import { ImportMessages, RejectedLines } from "./ImportMessages";

const SHOWN_ROWS = 5;

const EVENT_COLUMNS: Column<Event>[] = [
  { header: "User", cell: (event) => <code className="data-id">{event.user_id}</code> },
  { header: "Item", cell: (event) => <code className="data-id">{event.item_id}</code> },
  { header: "Type", cell: (event) => event.type },
  { header: "Value", cell: (event) => event.value ?? NO_VALUE },
  { header: "Time", cell: (event) => <span className="nowrap">{formatTimestamp(event.timestamp) ?? NO_VALUE}</span> },
  {
    header: "Context",
    isSecondary: true,
    cell: (event) => <span className="data-text">{formatContext(event.context)}</span>,
  },
];

const ORDER_COLUMNS: Column<Event>[] = [
  { header: "Order", cell: (event) => <code className="data-id">{event.session_id ?? NO_VALUE}</code> },
  ...EVENT_COLUMNS,
];

const ITEM_COLUMNS: Column<Item>[] = [
  { header: "Item", cell: (item) => <code className="data-id">{item.item_id}</code> },
  { header: "Title", cell: (item) => <span className="data-text">{item.title ?? NO_VALUE}</span> },
  {
    header: "Categories",
    cell: (item) => <span className="data-text">{item.categories?.join(", ") || NO_VALUE}</span>,
  },
  {
    header: "Published",
    isSecondary: true,
    cell: (item) => <span className="nowrap">{formatTimestamp(item.published) ?? NO_VALUE}</span>,
  },
  {
    header: "Attributes",
    isSecondary: true,
    cell: (item) => <span className="data-text">{formatAttributes(item.attributes)}</span>,
  },
];

const USER_COLUMNS: Column<User>[] = [
  { header: "User", cell: (user) => <code className="data-id">{user.user_id}</code> },
  { header: "Attributes", cell: (user) => <span className="data-text">{formatAttributes(user.attributes)}</span> },
];

const RAW_COLUMNS: Column<ImportPreview["columns"][number]>[] = [
  { header: "Column", cell: (column) => <code className="data-id">{column.name}</code> },
  { header: "First values", cell: (column) => <span className="data-text">{column.examples.join(", ")}</span> },
];

export function FilePreview({ fileName, preview }: { fileName: string; preview: ImportPreview }) {
  const ignoredColumns = preview.columns.filter((column) => column.usage === "ignored").map((column) => column.name);
  const hasNoteOnIgnored = preview.notes.some((note) => note.startsWith("not used:"));
  const sampledRows = pluralize(preview.sampled_rows, "sampled row");
  return (
    <>
      <div className="framed-table">
        <PreviewTable label={`First rows of ${fileName}`} preview={preview} />
      </div>
      {!preview.problem && !hasNoteOnIgnored && ignoredColumns.length > 0 && (
        <p className="muted small data-text">Not imported: {formatList(ignoredColumns)}.</p>
      )}
      {preview.event_types.length > 0 && <EventTypeList types={preview.event_types} />}
      {preview.kind === "users" && <Notice tone="warning">An import of users cannot be undone.</Notice>}
      <ImportMessages notes={preview.notes} warnings={preview.warnings} />
      {preview.rejected_rows > 0 && (
        <RejectedLines
          title={`${formatCount(preview.rejected_rows)} of ${sampledRows} would be rejected`}
          lines={preview.rejected}
          totalCount={preview.rejected_rows}
        />
      )}
    </>
  );
}

/** Shows the rows as they would be stored. If none can be read, it shows the raw columns to help with the mapping. */
function PreviewTable({ label, preview }: { label: string; preview: ImportPreview }) {
  if (preview.events.length > 0) {
    return (
      <FirstRows
        label={label}
        columns={preview.content === "orders" ? ORDER_COLUMNS : EVENT_COLUMNS}
        rows={preview.events}
      />
    );
  }
  if (preview.items.length > 0) {
    return <FirstRows label={label} columns={ITEM_COLUMNS} rows={preview.items} />;
  }
  if (preview.users.length > 0) {
    return <FirstRows label={label} columns={USER_COLUMNS} rows={preview.users} />;
  }
  return (
    <Table label={label} columns={RAW_COLUMNS} rows={preview.columns} rowKey={(_, index) => index} pageSize={10} />
  );
}

function FirstRows<Row>({ label, columns, rows }: { label: string; columns: Column<Row>[]; rows: Row[] }) {
  return <Table label={label} columns={columns} rows={rows.slice(0, SHOWN_ROWS)} rowKey={(_, index) => index} />;
}

function EventTypeList({ types }: { types: ImportPreview["event_types"] }) {
  return (
    <ul className="plain-list stack tight small" aria-label="Event types in the sample">
      {types.map((type) => (
        <li key={type.name} className="event-type">
          <Badge tone={type.is_declared ? "neutral" : "warning"}>
            {type.is_declared ? type.name : `${type.name}: not in the schema`}
          </Badge>
          <span className="muted">
            {formatCount(type.count)} in the sample · {nameControls(type.meaning)}
          </span>
        </li>
      ))}
    </ul>
  );
}
