// The form that adds a training schedule.

import { useState } from "react";
import { client } from "@/api/client";
import { ActionDialog, TextField } from "@/ui";
import { toApiInterval } from "./interval";
import { SettingsFields, useSettingsForm } from "./SettingsFields";

export function AddScheduleDialog({ takenNames, onClose }: { takenNames: string[]; onClose(): void }) {
  const [name, setName] = useState("");
  const [every, setEvery] = useState("24h");
  const [eventCount, setEventCount] = useState("");
  const form = useSettingsForm();
  // The API would replace the existing schedule without a word.
  const isNameTaken = takenNames.includes(name);

  async function add() {
    await client.schedules.put(name, {
      every: toApiInterval(every.trim()) || undefined,
      after_events: eventCount === "" ? undefined : Number(eventCount),
      settings: form.settings,
    });
    return `The schedule ${name} was added.`;
  }

  return (
    <ActionDialog
      title="Add a schedule"
      confirmLabel="Add schedule"
      isWide
      isConfirmDisabled={isNameTaken}
      onConfirm={add}
      onClose={onClose}
    >
      <TextField
        label="Name"
        placeholder="daily"
        required
        value={name}
        onChange={setName}
        error={isNameTaken ? "A schedule already has this name." : undefined}
      />
      <div className="field-pairs">
        <TextField label="Train every" hint="Such as 90m, 6h or 7d." value={every} onChange={setEvery} />
        <TextField
          label="Or after this many new events"
          type="number"
          min={1}
          value={eventCount}
          onChange={setEventCount}
        />
      </div>
      <SettingsFields form={form} />
    </ActionDialog>
  );
}
