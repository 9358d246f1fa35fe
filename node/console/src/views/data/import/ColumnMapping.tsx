// Chooses what a file holds, and the column or the constant that fills each field and attribute.

import type { FileContent, ImportKind, ImportPreview, PreviewField, UploadOptions } from "@docent/client";
import { useState } from "react";
import { capitalize, formatName } from "@/lib/format";
import { type Choice, SelectField } from "@/ui";
import { TextOption } from "./TextOption";

/** In a map, these precede a constant and the name of an attribute. */
const CONSTANT_PREFIX = "=";
const ATTRIBUTE_PREFIX = "attributes.";

/** A field that a map leaves out is detected, so one that is to have no column gets the empty constant. */
const NO_COLUMN = CONSTANT_PREFIX;

/** The choices that are followed by a text field. No column can be mapped by these names. */
const ENTER_CONSTANT = "=constant";
const ENTER_KEY = "=key";

const KIND_BY_CONTENT: Record<FileContent, ImportKind> = {
  orders: "events",
  events: "events",
  items: "items",
  stock: "items",
  users: "users",
};

export interface ReadingProps {
  preview: ImportPreview;
  options: UploadOptions;
  onChange(options: UploadOptions): void;
}

export function ColumnMapping({ preview, options, onChange }: ReadingProps) {
  const [chosenContent, setChosenContent] = useState<FileContent>();
  const [newAttribute, setNewAttribute] = useState<string>();
  const map = options.map ?? {};
  const detectedContent = preview.content;

  // The server reads a file as orders once it knows the column of their numbers.
  const needsOrderId = chosenContent === "orders" && detectedContent === "events";
  const fields = needsOrderId ? [{ name: "order_id", is_required: true }] : preview.fields;
  const attributes = new Set(Object.keys(map).filter((name) => name.startsWith(ATTRIBUTE_PREFIX)));
  if (newAttribute !== undefined) {
    attributes.add(ATTRIBUTE_PREFIX + newAttribute);
  }
  const attributeFields = Array.from(attributes, (name) => ({ name, is_required: !map[name] }));

  // Stock is read as items are, so it is no choice of its own.
  const contents = Object.keys(KIND_BY_CONTENT).filter((content) => content !== "stock" || content === detectedContent);
  const contentChoices = contents.map((content) => ({ value: content, label: capitalize(content) }));

  function changeContent(content: FileContent) {
    setChosenContent(content);
    setNewAttribute(undefined);
    // The other options name fields of the previous kind. Order lines count as plain events if they have a type.
    const { delimiter, encoding, has_header, quotes } = options;
    const newMap = content === "events" && detectedContent === "orders" ? { type: "=purchase" } : undefined;
    onChange({ kind: KIND_BY_CONTENT[content], map: newMap, delimiter, encoding, has_header, quotes });
  }

  function mapField(field: string, source: string | undefined) {
    const { [field]: _, ...otherFields } = map;
    setNewAttribute(undefined);
    onChange({ ...options, kind: preview.kind, map: source ? { ...map, [field]: source } : otherFields });
  }

  return (
    <div className="field-grid">
      <SelectField
        label="The file holds"
        choices={detectedContent ? contentChoices : [{ value: "", label: "Choose…" }, ...contentChoices]}
        value={needsOrderId ? "orders" : (detectedContent ?? "")}
        onChange={(content) => changeContent(content as FileContent)}
      />
      {[...fields, ...attributeFields].map((field) => (
        <FieldSource
          key={`${detectedContent} ${field.name}`}
          field={field}
          preview={preview}
          map={map}
          onChange={(source) => mapField(field.name, source)}
        />
      ))}
      {(preview.kind === "items" || preview.kind === "users") && !isShopExport(preview) && (
        <TextOption label="Add an attribute" placeholder="Its name" value="" onCommit={setNewAttribute} />
      )}
    </div>
  );
}

interface FieldSourceProps {
  field: PreviewField;
  preview: ImportPreview;
  map: Record<string, string>;
  onChange(source: string | undefined): void;
}

function FieldSource({ field, preview, map, onChange }: FieldSourceProps) {
  const [openEntry, setOpenEntry] = useState<string>();
  const source = map[field.name] ?? field.column ?? "";
  const constant = source.startsWith(CONSTANT_PREFIX) && source !== NO_COLUMN ? source.slice(1) : undefined;
  const choice = openEntry ?? (constant === undefined ? source : ENTER_CONSTANT);
  const isAttribute = field.name.startsWith(ATTRIBUTE_PREFIX);
  const bareName = field.name.replace(ATTRIBUTE_PREFIX, "");
  const label = isAttribute ? `Attribute ${bareName}` : formatName(bareName);

  // A nested key is not among the columns.
  const columns = new Set(listOwnColumns(preview, map));
  if (source !== "" && !source.startsWith(CONSTANT_PREFIX)) {
    columns.add(source);
  }
  const choices: Choice[] = [
    { value: "", label: field.column ? "Detect" : "No column" },
    ...Array.from(columns, (name) => ({ value: name, label: name })),
  ];
  if (preview.format !== "csv" || columns.size === 0) {
    choices.push({ value: ENTER_KEY, label: "Another key…" });
  }
  // A constant is added as a named column, so it cannot stand for one that the file has.
  if (!columns.has(bareName) && !isShopExport(preview) && (preview.has_header || preview.format !== "csv")) {
    choices.push({ value: ENTER_CONSTANT, label: "A constant…" });
    if ((field.column && !field.is_required) || source === NO_COLUMN) {
      choices.splice(1, 0, { value: NO_COLUMN, label: "No column" });
    }
  }

  function choose(value: string | undefined) {
    const needsText = value === ENTER_CONSTANT || value === ENTER_KEY;
    setOpenEntry(needsText ? value : undefined);
    if (!needsText) {
      onChange(value);
    }
  }

  return (
    <div className="stack tight">
      <SelectField
        label={label}
        choices={choices}
        value={choice}
        error={field.is_required && choice === "" ? "Choose a column." : undefined}
        onChange={choose}
      />
      {choice === ENTER_CONSTANT && (
        <TextOption
          label={`${label} of every row`}
          placeholder=""
          value={constant}
          onCommit={(text) => onChange(text && CONSTANT_PREFIX + text)}
        />
      )}
      {choice === ENTER_KEY && <TextOption label="Key" placeholder="Such as items.sku" value="" onCommit={choose} />}
    </div>
  );
}

/** A shop's export takes neither constants nor attributes. It is the only file of items that cannot take one down. */
function isShopExport({ kind, fields }: ImportPreview): boolean {
  return kind === "items" && !fields.some(({ name }) => name === "is_taken_down");
}

/** Lists the columns without those that the server has added for constants. */
function listOwnColumns({ columns }: ImportPreview, map: Record<string, string>): string[] {
  const constantFields = Object.keys(map).filter((field) => map[field]!.startsWith(CONSTANT_PREFIX));
  const addedNames = constantFields.map((field) => field.replace(ATTRIBUTE_PREFIX, ""));
  return columns.map(({ name }) => name).filter((name) => name !== "" && !addedNames.includes(name));
}
