// The form that corrects how a file is read: what it holds, which column is which, and its dialect.

import type { UploadOptions } from "@docent/client";
import type { ReactNode } from "react";
import { Checkbox, SelectField } from "@/ui";
import { ColumnMapping, type ReadingProps } from "./ColumnMapping";
import { TextOption } from "./TextOption";

/** The value of a choice that leaves the decision to the server. */
const DETECT = "";

const DELIMITERS = [
  { value: DETECT, label: "Detect" },
  { value: ",", label: "Comma" },
  { value: ";", label: "Semicolon" },
  { value: "\t", label: "Tab" },
  { value: "|", label: "Vertical bar" },
] as const;

const QUOTE_STYLES = [
  { value: "doubled", label: "Doubled" },
  { value: "backslash", label: "After a backslash" },
  { value: "none", label: "Ordinary text" },
] as const;

const TIMESTAMP_UNITS = [
  { value: DETECT, label: "Detect" },
  { value: "s", label: "Seconds" },
  { value: "ms", label: "Milliseconds" },
  { value: "us", label: "Microseconds" },
  { value: "ns", label: "Nanoseconds" },
] as const;

/** `children` are further fields under “More options”. */
export function ReadingOptions({ preview, options, onChange, children }: ReadingProps & { children?: ReactNode }) {
  return (
    <>
      <ColumnMapping preview={preview} options={options} onChange={onChange} />
      {preview.is_doubtful && (
        <Checkbox
          label="Import it as it is read"
          isChecked={options.confirm_reading ?? false}
          onChange={(confirm_reading) => onChange({ ...options, confirm_reading })}
        />
      )}
      <details>
        <summary>More options</summary>
        <div className="stack">
          <DialectOptions preview={preview} options={options} onChange={onChange} />
          {children}
        </div>
      </details>
    </>
  );
}

function DialectOptions({ preview, options, onChange }: ReadingProps) {
  const isCsv = preview.format === "csv";
  const isEvents = preview.kind === "events";
  const change = (changed: UploadOptions) => onChange({ ...options, ...changed });
  const contextColumns = options.context ?? [];
  const spareColumns = preview.columns.filter(
    ({ name, usage }) => usage === "ignored" || contextColumns.includes(name),
  );

  function keepAsContext(column: string, isKept: boolean) {
    change({ context: isKept ? [...contextColumns, column] : contextColumns.filter((name) => name !== column) });
  }

  // Another delimiter or header gives the columns other names, so the choices of columns are withdrawn with it.
  const withoutColumnChoices = { map: undefined, context: undefined };
  return (
    <div className="stack">
      <div className="field-grid">
        {isCsv && (
          <SelectField<string>
            label="Delimiter"
            choices={DELIMITERS}
            value={options.delimiter ?? DETECT}
            onChange={(delimiter) => change({ ...withoutColumnChoices, delimiter: delimiter || undefined })}
          />
        )}
        {isCsv && (
          <SelectField
            label="Quotes in a field"
            choices={QUOTE_STYLES}
            value={options.quotes ?? "doubled"}
            onChange={(quotes) => change({ quotes })}
          />
        )}
        <TextOption
          label="Encoding"
          placeholder={preview.encoding}
          value={options.encoding}
          onCommit={(encoding) => change({ encoding })}
        />
        {isEvents && (
          <>
            <TextOption
              label="Type of all events"
              placeholder="Detect"
              value={options.event_type}
              onCommit={(event_type) => change({ event_type })}
            />
            <TextOption
              label="Value for not rated"
              placeholder="A number, such as 0"
              value={options.unrated?.toString()}
              onCommit={(text) => change({ unrated: Number.isFinite(Number(text)) ? Number(text) : undefined })}
            />
            <SelectField
              label="Unit of timestamps"
              choices={TIMESTAMP_UNITS}
              value={options.timestamp_unit ?? DETECT}
              onChange={(unit) => change({ timestamp_unit: unit || undefined })}
            />
          </>
        )}
        <TextOption
          label="Format of dates"
          placeholder="Such as %d/%m/%Y"
          value={options.time_format}
          onCommit={(time_format) => change({ time_format })}
        />
      </div>
      {isCsv && (
        <Checkbox
          label="The first line names the columns"
          isChecked={options.has_header ?? preview.has_header}
          onChange={(has_header) => change({ ...withoutColumnChoices, has_header })}
        />
      )}
      {((isCsv && isEvents) || preview.content === "orders") &&
        spareColumns.map(({ name }) => (
          <Checkbox
            key={name}
            label={`Keep as context: ${name}`}
            isChecked={contextColumns.includes(name)}
            onChange={(isKept) => keepAsContext(name, isKept)}
          />
        ))}
    </div>
  );
}
