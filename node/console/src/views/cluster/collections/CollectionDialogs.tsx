// The dialogs that create and change collections.

import { ApiError, type Collection } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { ActionDialog, type Choice, SelectField, TextField } from "@/ui";

const MIB = 1024 ** 2;

const LIMITS = [
  { field: "requests_per_second", label: "Requests per second on each node", unit: 1 },
  { field: "stored_bytes", label: "Stored data in MiB", unit: MIB },
  { field: "model_bytes", label: "Size of one model in MiB", unit: MIB },
] as const;

const KEEP_TIMES: Choice[] = [
  { value: "1d", label: "After 1 day" },
  { value: "7d", label: "After 7 days" },
  { value: "30d", label: "After 30 days" },
];

interface CollectionDialogProps {
  collection: Collection;
  onClose(): void;
}

export function CreateDialog({ onClose }: { onClose(): void }) {
  const [name, setName] = useState("");

  async function create() {
    // The API confirms the creation of a collection that exists already, so that a client can repeat the call.
    const { collections } = await client.collections.list();
    if (collections.some((collection) => collection.name === name && collection.state !== "dropped")) {
      throw new ApiError(409, { kind: "conflict", message: `a collection named ${name} exists already` });
    }
    await client.collections.create({ name });
    return `The collection ${name} is ready.`;
  }

  return (
    <ActionDialog title="Create a collection" confirmLabel="Create" onConfirm={create} onClose={onClose}>
      <TextField
        label="Name"
        placeholder="shop-de"
        required
        pattern="[a-z0-9][a-z0-9_\-]{0,62}"
        hint="Lower-case letters, digits, - and _. It cannot be changed later."
        value={name}
        onChange={setName}
      />
    </ActionDialog>
  );
}

export function LimitsDialog({ collection: { name, limits }, onClose }: CollectionDialogProps) {
  const [texts, setTexts] = useState(
    LIMITS.map(({ field, unit }) => (limits[field] == null ? "" : String(limits[field] / unit))),
  );

  async function save() {
    const entries = LIMITS.map(({ field, unit }, index) => [
      field,
      texts[index] === "" ? null : Math.round(Number(texts[index]) * unit),
    ]);
    await client.collections.setLimits(name, Object.fromEntries(entries));
    return `The limits of ${name} were saved.`;
  }

  return (
    <ActionDialog title={`Limits of ${name}`} confirmLabel="Save limits" onConfirm={save} onClose={onClose}>
      {LIMITS.map(({ field, label }, index) => (
        <TextField
          key={field}
          label={label}
          type="number"
          min={0}
          step="any"
          placeholder="No limit"
          value={texts[index]!}
          onChange={(text) => setTexts(texts.with(index, text))}
        />
      ))}
    </ActionDialog>
  );
}

export function DropDialog({ collection: { name }, onClose }: CollectionDialogProps) {
  const [confirm, setConfirm] = useState("");
  const [keep, setKeep] = useState("7d");

  async function drop() {
    await client.collections.drop(name, { confirm, keep });
    return `The collection ${name} was dropped.`;
  }

  return (
    <ActionDialog
      title={`Drop the collection ${name}?`}
      confirmLabel="Drop collection"
      isDangerous
      isConfirmDisabled={confirm !== name}
      onConfirm={drop}
      onClose={onClose}
    >
      <p>It stops serving lists and taking events at once. You can take this back until it is deleted.</p>
      <SelectField label="Delete its data, models and keys" value={keep} choices={KEEP_TIMES} onChange={setKeep} />
      <TextField label={`Type ${name} to confirm`} value={confirm} onChange={setConfirm} />
    </ActionDialog>
  );
}

export function UndropDialog({ collection: { name }, onClose }: CollectionDialogProps) {
  async function undrop() {
    await client.collections.undrop(name);
    return `The collection ${name} serves again.`;
  }

  return (
    <ActionDialog
      title={`Undrop the collection ${name}?`}
      confirmLabel="Undrop collection"
      onConfirm={undrop}
      onClose={onClose}
    >
      <p>It will not be deleted, and its keys will work again.</p>
    </ActionDialog>
  );
}
