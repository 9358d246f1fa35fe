// The form that corrects how a file is read: what it holds, which column is which, and its dialect.

import type { UploadOptions, ImportPreview } from "@docent/client";
import { useState } from "react";
import { Checkbox, SelectField, TextField } from "@/ui";

/** The value of a choice that leaves the decision to the server. */
const DETECT = "";

const KINDS = [
  { value: "events", label: "Events" },
  { value: "items", label: "Items" },
  { value: "users", label: "Users" },
] as const;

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

interface ReadingOptionsProps {
  preview: ImportPreview;
  options: UploadOptions;
  onChange(options: UploadOptions): void;
}

export function ReadingOptions({ preview, options, onChange }: ReadingOptionsProps) {
  const kindChoices = preview.kind ? KINDS : [{ value: DETECT, label: "Choose…" } as const, ...KINDS];
  const columnChoices = preview.columns.map(({ name }) => ({ value: name, label: name }));

  function changeKind(kind: UploadOptions["kind"]) {
    // The other options name fields of the previous kind.
    const { delimiter, encoding, has_header } = options;
    onChange({ kind, delimiter, encoding, has_header });
  }

  function mapField(field: string, column: string) {
    // A column fills one field, so an earlier choice of it is withdrawn.
    const otherChoices = Object.entries(options.map ?? {}).filter(
      (choice) => choice[0] !== field && choice[1] !== column,
    );
    const choices = column === DETECT ? otherChoices : [...otherChoices, [field, column]];
    onChange({ ...options, map: Object.fromEntries(choices) });
  }

  return (
    <>
      <div className="field-grid">
        <SelectField
          label="The file holds"
          choices={kindChoices}
          value={options.kind ?? preview.kind ?? DETECT}
          onChange={(kind) => changeKind(kind || undefined)}
        />
        {preview.fields.map((field) => (
          <SelectField
            key={field.name}
            label={field.name}
            choices={[{ value: DETECT, label: field.column ? "Detect" : "No column" }, ...columnChoices]}
            value={options.map?.[field.name] ?? field.column ?? DETECT}
            error={field.is_required && !field.column ? "Choose a column." : undefined}
            onChange={(column) => mapField(field.name, column)}
          />
        ))}
      </div>
      <details>
        <summary>More options</summary>
        <DialectOptions preview={preview} options={options} onChange={onChange} />
      </details>
    </>
  );
}

function DialectOptions({ preview, options, onChange }: ReadingOptionsProps) {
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
      {isCsv &&
        isEvents &&
        spareColumns.map(({ name }) => (
          <Checkbox
            key={name}
            label={`Keep the column “${name}” as context`}
            isChecked={contextColumns.includes(name)}
            onChange={(isKept) => keepAsContext(name, isKept)}
          />
        ))}
    </div>
  );
}

interface TextOptionProps {
  label: string;
  placeholder: string;
  value: string | null | undefined;
  onCommit(value: string | undefined): void;
}

/** A text field that applies its value on Enter or when it is left, because half a value would be an error. */
function TextOption({ label, placeholder, value, onCommit }: TextOptionProps) {
  const [draft, setDraft] = useState<string>();

  function commit() {
    if (draft !== undefined) {
      onCommit(draft || undefined);
      setDraft(undefined);
    }
  }

  return (
    <TextField
      label={label}
      placeholder={placeholder}
      value={draft ?? value ?? ""}
      onChange={setDraft}
      onBlur={commit}
      onKeyDown={(event) => event.key === "Enter" && commit()}
    />
  );
}
