// The form that edits an item.

import type { Item } from "@docent/client";
import { Plus, X } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ActionDialog, Button, IconButton, TextAreaField, TextField } from "@/ui";
import { type AttributeRow, type ItemForm, TIME_FIELDS, toItemChange, toItemForm } from "./itemForm";
import { saveItem } from "./saveItem";

const TIME_LABELS = { published: "Published", available_from: "Available from", expires_at: "Expires" };

/** `item` is the version that the viewer saw when they opened the dialog. */
export function EditItemDialog({ item, onClose }: { item: Item; onClose(): void }) {
  const id = String(item.item_id);
  const [form, setForm] = useState(() => toItemForm(item));
  const schema = usePolled(["schema"], (signal) => client.schema.get({ signal }), { intervalMs: false });
  const change = toItemChange(item, form, schema.data?.item_attributes);
  const update = (fields: Partial<ItemForm>) => setForm({ ...form, ...fields });
  const hasRepeatedName = form.attributes.some((_, index) => repeatsName(form.attributes, index));

  async function save(): Promise<string> {
    await saveItem(item, change);
    return `Saved item ${id}.`;
  }

  return (
    <ActionDialog
      title={`Edit item ${id}`}
      confirmLabel="Save item"
      isWide
      isConfirmDisabled={schema.data === undefined || Object.keys(change).length === 0 || hasRepeatedName}
      onConfirm={save}
      onClose={onClose}
    >
      <TextField label="Title" value={form.title} onChange={(title) => update({ title })} />
      <div className="field-pairs">
        <TextAreaField
          label="Description"
          value={form.description}
          onChange={(description) => update({ description })}
        />
        <TextAreaField
          label="Categories"
          hint="One on each line."
          value={form.categories}
          onChange={(categories) => update({ categories })}
        />
        {TIME_FIELDS.map((field) => (
          <TextField
            key={field}
            label={TIME_LABELS[field]}
            type="datetime-local"
            max="9999-12-31T23:59"
            value={form[field]}
            onChange={(text) => update({ [field]: text })}
          />
        ))}
      </div>
      <AttributeFields rows={form.attributes} onChange={(attributes) => update({ attributes })} />
      <p className="muted small">Visitors see a change at once. The next import of this item may overwrite it.</p>
    </ActionDialog>
  );
}

function repeatsName(rows: AttributeRow[], index: number): boolean {
  return rows.findIndex(({ name }) => name.trim() === rows[index]?.name.trim()) < index;
}

function AttributeFields({ rows, onChange }: { rows: AttributeRow[]; onChange(rows: AttributeRow[]): void }) {
  return (
    <fieldset className="stack tight">
      <legend>Attributes</legend>
      {rows.map((row, index) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: a row's name changes while it is typed, so it is no key.
        <div key={index} className="setting-row">
          <TextField
            label={`Name of attribute ${index + 1}`}
            isLabelHidden
            placeholder="Name"
            required
            error={repeatsName(rows, index) ? "Another attribute has this name." : undefined}
            value={row.name}
            onChange={(name) => onChange(rows.with(index, { ...row, name }))}
          />
          <TextField
            label={`Value of ${row.name || `attribute ${index + 1}`}`}
            isLabelHidden
            placeholder="Value"
            value={row.text}
            onChange={(text) => onChange(rows.with(index, { ...row, text }))}
          />
          <IconButton
            icon={X}
            label={`Remove ${row.name || `attribute ${index + 1}`}`}
            onClick={() => onChange(rows.toSpliced(index, 1))}
          />
        </div>
      ))}
      <div>
        <Button isSmall icon={Plus} onClick={() => onChange([...rows, { name: "", text: "" }])}>
          Add an attribute
        </Button>
      </div>
    </fieldset>
  );
}
