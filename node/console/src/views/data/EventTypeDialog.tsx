// Declares an event type or changes its meaning, after showing the effect on the stored events.

import type { EventType, Schema, SchemaChange } from "@docent/client";
import { type SyntheticEvent, useState } from "react";
import { client } from "@/api/client";
import { useAction } from "@/api/useAction";
import { pluralize } from "@/lib/format";
import { Button, Dialog, ErrorNotice, Notice, SelectField, showToast, TextField } from "@/ui";

/** A dry run reads all events, up to the server's own time limit. */
const DRY_RUN_TIMEOUT_MS = 60_000;

const NUMBER = { type: "number", step: "any" };

const MEANINGS = [
  { value: "positive", label: "Positive: the user likes the item" },
  { value: "negative", label: "Negative: the user dislikes the item" },
  { value: "neutral", label: "Neutral: no feedback" },
  { value: "impression", label: "Impression: the item was only shown" },
] as const;

interface EventTypeDialogProps {
  schema: Schema;
  /** The type to change, or an empty string for a new one. */
  typeName: string;
  onClose(): void;
}

export function EventTypeDialog({ schema: currentSchema, typeName, onClose }: EventTypeDialogProps) {
  // The change is based on the revision that the viewer saw, so the server refuses it if someone else was faster.
  const [schema] = useState(currentSchema);
  const existing = typeName === "" ? undefined : schema.types[typeName];
  const [form, setForm] = useState({
    name: typeName,
    meaning: existing?.meaning ?? "positive",
    hides: String(existing?.hides ?? "never"),
    weight: String(existing?.weight ?? 1),
    lowest: String(existing?.scale?.[0] ?? ""),
    highest: String(existing?.scale?.[1] ?? ""),
    likesFrom: String(existing?.likes_from ?? ""),
    dislikesBelow: String(existing?.dislikes_below ?? ""),
  });
  const dryRun = useAction(() =>
    client.schema.put({ ...changedSchema(), dry_run: true }, { timeoutMs: DRY_RUN_TIMEOUT_MS }),
  );
  const apply = useAction(() => client.schema.put(changedSchema()), { onSuccess: finish });
  const error = apply.error ?? dryRun.error;
  const hasScale = form.lowest !== "" || form.highest !== "";

  function changedSchema(): Schema {
    const { name, meaning, hides, weight } = form;
    // The thresholds and the weight apply only to some meanings, so a new meaning starts without them.
    const kept = meaning === existing?.meaning ? existing : { keep_days: existing?.keep_days };
    const type: EventType = { ...kept, meaning, hides };
    if (meaning === "positive") {
      type.weight = Number(weight);
      type.scale = hasScale ? [Number(form.lowest), Number(form.highest)] : undefined;
      type.likes_from = form.likesFrom === "" ? undefined : Number(form.likesFrom);
      type.dislikes_below = form.dislikesBelow === "" ? undefined : Number(form.dislikesBelow);
    } else {
      type.weight = undefined;
    }
    return { ...schema, types: { ...schema.types, [name]: type } };
  }

  function change(fields: Partial<typeof form>) {
    setForm({ ...form, ...fields });
    dryRun.reset();
    apply.reset();
  }

  /** The thresholds of one scale would misread another, so they go back to their defaults. */
  function changeScale(fields: Partial<typeof form>) {
    change({ ...fields, likesFrom: "", dislikesBelow: "" });
  }

  function submit(event: SyntheticEvent) {
    event.preventDefault();
    const action = dryRun.result ? apply : dryRun;
    action.run();
  }

  function finish({ revision }: SchemaChange) {
    onClose();
    showToast(`The schema is now at revision ${revision}.`);
  }

  const isNameTaken = existing === undefined && Object.hasOwn(schema.types, form.name);
  return (
    <Dialog title={existing ? `Change the event type ${typeName}` : "Declare an event type"} onClose={onClose}>
      <form className="stack" onSubmit={submit}>
        {existing === undefined && (
          <TextField
            label="Name"
            required
            error={isNameTaken ? "This type is already declared." : undefined}
            value={form.name}
            onChange={(name) => change({ name })}
          />
        )}
        <SelectField
          label="Meaning"
          choices={MEANINGS}
          value={form.meaning}
          onChange={(meaning) => change({ meaning })}
        />
        <TextField
          label="Hides the item from the user"
          required
          hint="Write never, always, or a time such as 90 days."
          value={form.hides}
          onChange={(hides) => change({ hides })}
        />
        {form.meaning === "positive" && (
          <TextField
            label="Weight in training"
            type="number"
            required
            min={0}
            step="any"
            value={form.weight}
            onChange={(weight) => change({ weight })}
          />
        )}
        {form.meaning === "positive" && (
          <div className="field-grid wide">
            <TextField
              {...NUMBER}
              label="Lowest rating"
              required={hasScale}
              value={form.lowest}
              onChange={(lowest) => changeScale({ lowest })}
            />
            <TextField
              {...NUMBER}
              label="Highest rating"
              required={hasScale}
              value={form.highest}
              onChange={(highest) => changeScale({ highest })}
            />
            <TextField
              {...NUMBER}
              label="A like from"
              placeholder={hasScale ? "By the scale" : "Any value"}
              value={form.likesFrom}
              onChange={(likesFrom) => change({ likesFrom })}
            />
            <TextField
              {...NUMBER}
              label="A dislike below"
              placeholder={hasScale ? "By the scale" : "None"}
              value={form.dislikesBelow}
              onChange={(dislikesBelow) => change({ dislikesBelow })}
            />
          </div>
        )}
        {dryRun.result && <ChangeEffect change={dryRun.result} />}
        {error && <ErrorNotice error={error} />}
        <div className="row end">
          <Button onClick={onClose}>Cancel</Button>
          <Button type="submit" variant="primary" disabled={isNameTaken} isBusy={dryRun.isRunning || apply.isRunning}>
            {dryRun.result ? "Apply" : "Preview the effect"}
          </Button>
        </div>
      </form>
    </Dialog>
  );
}

function ChangeEffect({ change: { changes, effect } }: { change: SchemaChange }) {
  const eventCount = effect?.events ?? 0;
  const bound = effect?.is_complete === false ? "at least " : "";
  const extent = `${bound}${pluralize(eventCount, "stored event")} of ${pluralize(effect?.users ?? 0, "user")}`;
  const isHarmless = eventCount === 0 && bound === "";
  const title = isHarmless ? "No stored event changes its meaning" : `This changes the meaning of ${extent}`;
  return (
    <Notice tone={isHarmless ? "neutral" : "warning"} title={title}>
      {changes.map((line) => (
        <p key={line}>{line}</p>
      ))}
    </Notice>
  );
}
