// A user's events, newest first.

import type { Event } from "@docent/client";
import { History } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { useItem } from "@/catalog/useItem";
import { formatCount, NO_VALUE } from "@/lib/format";
import { Badge, Button, Card, type Column, EmptyState, Loaded, Notice, Table } from "@/ui";
import { formatContext, formatTimestamp } from "../values";

const EVENTS_PER_REQUEST = 1000;
const ROWS_PER_PAGE = 15;

const EVENT_COLUMNS: Column<Event>[] = [
  {
    header: "Item",
    cell: (event) => (
      <div className="item-cell">
        <ItemWithTitle id={String(event.item_id)} />
      </div>
    ),
  },
  { header: "Type", cell: (event) => <Badge>{event.type}</Badge> },
  { header: "Value", kind: "number", cell: (event) => event.value ?? NO_VALUE },
  {
    header: "Context",
    isSecondary: true,
    cell: (event) => <span className="muted data-text">{formatContext(event.context)}</span>,
  },
  { header: "Time", cell: (event) => <span className="muted small">{formatTimestamp(event.timestamp)}</span> },
];

export function HistoryCard({ id }: { id: string }) {
  const [maxEvents, setMaxEvents] = useState(EVENTS_PER_REQUEST);
  const history = usePolled(["user-events", id, maxEvents], (signal) => fetchHistory(id, maxEvents, signal), {
    intervalMs: false,
    keepsPreviousData: true,
    isKeptWhileHidden: false,
  });
  const loadMoreButton = (
    <Button isBusy={history.isFetching} onClick={() => setMaxEvents(maxEvents * 2)}>
      Load more
    </Button>
  );
  const noEvents = <EmptyState icon={History} title="This user has no events" />;
  return (
    <>
      {history.data?.isComplete === false && (
        <Notice
          title={`Only ${formatCount(history.data.events.length)} of this user’s events are loaded`}
          action={loadMoreButton}
        >
          They are an arbitrary part of the history, so the newest events may be missing.
        </Notice>
      )}
      <Card title="History" description="Newest first." isFlush>
        <Loaded from={history}>
          {({ events }) => (
            <Table
              label="History"
              columns={EVENT_COLUMNS}
              rows={events}
              rowKey={(_, index) => index}
              pageSize={ROWS_PER_PAGE}
              empty={noEvents}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

/** Reads about `maxEvents` of a user's events and sorts them, because the API does not order them by time. */
async function fetchHistory(id: string, maxEvents: number, signal: AbortSignal) {
  const events: Event[] = [];
  let after: string | undefined;
  do {
    const page = await client.users.events(id, { n: EVENTS_PER_REQUEST, after }, { signal });
    events.push(...page.events);
    after = page.next ?? undefined;
  } while (after !== undefined && events.length < maxEvents);
  events.sort((first, second) => Number(second.timestamp) - Number(first.timestamp));
  return { events, isComplete: after === undefined };
}

/** Shows the item's id until its title is known, and for good if the viewer may not read the catalog. */
function ItemWithTitle({ id }: { id: string }) {
  const item = useItem(id);
  return <ItemLink id={id} title={item?.title} />;
}
