// The schedules that queue training jobs by themselves.

import type { Schedule } from "@docent/client";
import { CalendarClock, Plus } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { capitalize, formatCount, pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { ActionDialog, Age, Button, Card, type Column, EmptyState, Loaded, RelativeTime, Table } from "@/ui";
import { AddScheduleDialog } from "./AddScheduleDialog";

export function SchedulesTab() {
  const listing = usePolled(["schedules"], (signal) => client.schedules.list({ signal }));
  const [isAdding, setIsAdding] = useState(false);
  // An operator may call set_schedule too, but only to complete a restore.
  const canAdd = useIsAllowed("start_training");
  const takenNames = listing.data?.schedules.map(({ name }) => name) ?? [];
  const actions = (
    <>
      <Age of={listing} />
      {canAdd && (
        <Button isSmall icon={Plus} onClick={() => setIsAdding(true)}>
          Add a schedule
        </Button>
      )}
    </>
  );
  return (
    <Card title="Schedules" actions={actions} isFlush>
      <Loaded from={listing}>{({ schedules }) => <SchedulesTable schedules={schedules} />}</Loaded>
      {isAdding && <AddScheduleDialog takenNames={takenNames} onClose={() => setIsAdding(false)} />}
    </Card>
  );
}

function SchedulesTable({ schedules }: { schedules: Schedule[] }) {
  const [nameToRemove, setNameToRemove] = useState<string>();
  const canRemove = useIsAllowed("remove_schedule");
  const columns: Column<Schedule>[] = [
    { header: "Name", cell: ({ name }) => <strong>{name}</strong> },
    { header: "Trains", cell: describeTriggers },
    { header: "Algorithm", isSecondary: true, cell: ({ settings }) => settings.algorithm },
    { header: "Latest job", isSecondary: true, cell: (schedule) => <LatestJob schedule={schedule} /> },
    { header: "Jobs so far", kind: "number", isSecondary: true, cell: ({ runs }) => formatCount(runs) },
    {
      header: "Actions",
      kind: "actions",
      cell: ({ name }) =>
        canRemove && (
          <Button isSmall aria-label={`Remove ${name}`} onClick={() => setNameToRemove(name)}>
            Remove
          </Button>
        ),
    },
  ];
  const empty = (
    <EmptyState icon={CalendarClock} title="No schedules yet">
      A schedule keeps the model current: it trains at an interval, or after a number of new events.
    </EmptyState>
  );
  return (
    <>
      <Table label="Schedules" columns={columns} rows={schedules} rowKey={({ name }) => name} empty={empty} />
      {nameToRemove !== undefined && (
        <RemoveScheduleDialog name={nameToRemove} onClose={() => setNameToRemove(undefined)} />
      )}
    </>
  );
}

function describeTriggers({ every, after_events }: Schedule): string {
  const triggers = [every && `every ${every}`, after_events && `after ${pluralize(after_events, "new event")}`];
  return capitalize(triggers.filter(Boolean).join(", or "));
}

function LatestJob({ schedule: { last_job, since_ms } }: { schedule: Schedule }) {
  if (last_job == null) {
    return <span className="muted">None yet</span>;
  }
  return (
    <>
      <a href={hrefTo(["models", "jobs", last_job])}>Job {last_job}</a>, <RelativeTime timeMs={since_ms} />
    </>
  );
}

function RemoveScheduleDialog({ name, onClose }: { name: string; onClose(): void }) {
  async function remove() {
    await client.schedules.delete(name);
    return `The schedule ${name} was removed.`;
  }

  return (
    <ActionDialog
      title={`Remove the schedule ${name}?`}
      confirmLabel="Remove schedule"
      isDangerous
      onConfirm={remove}
      onClose={onClose}
    >
      <p>It queues no more jobs. Its jobs and models are not affected.</p>
    </ActionDialog>
  );
}
