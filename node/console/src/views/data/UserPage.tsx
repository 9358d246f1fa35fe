// One user: consent, attributes and the history of events.

import type { Event, User } from "@docent/client";
import { History, SlidersHorizontal } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { useItem } from "@/catalog/useItem";
import { formatCount, NO_VALUE } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import {
  Age,
  Badge,
  Button,
  Card,
  type Column,
  EmptyState,
  Facts,
  LinkButton,
  Loaded,
  Notice,
  Page,
  Table,
} from "@/ui";
import { AttributesCard } from "./AttributesCard";
import { formatContext, formatTimestamp } from "./values";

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

export function UserPage({ id }: { id: string }) {
  // Each read is written to the audit log, so this page does not poll.
  const user = usePolled(["user", id], (signal) => client.users.get(id, { signal }), { intervalMs: false });
  const actions = user.data && (
    <>
      <Age of={user} />
      <LinkButton icon={SlidersHorizontal} href={hrefTo(["playground"], { user: id })}>
        Recommendations
      </LinkButton>
    </>
  );
  return (
    <Page title={`User ${id}`} parent={{ label: "Users", href: hrefTo(["data", "users"]) }} actions={actions}>
      <Loaded from={user}>
        {(profile) => (
          <>
            <div className="columns">
              <ProfileCard user={profile} />
              <AttributesCard attributes={profile.attributes} />
            </div>
            <HistoryCard id={id} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function ProfileCard({ user }: { user: User }) {
  const facts = [
    { label: "Events", value: formatCount(user.events ?? 0) },
    { label: "Blocked items", value: formatCount(user.blocks?.length ?? 0) },
    { label: "Merged visitors", value: formatCount(user.merged?.length ?? 0) },
    { label: "Storing events", value: <ConsentBadge isGiven={user.consent?.collect} /> },
    { label: "Personalization", value: <ConsentBadge isGiven={user.consent?.recommend} /> },
    { label: "Training", value: <ConsentBadge isGiven={user.consent?.train} /> },
    {
      label: "Merged into",
      value: user.merged_into && <a href={hrefTo(["data", "users", user.merged_into])}>{user.merged_into}</a>,
    },
  ];
  return (
    <Card title="Profile and consent">
      <Facts facts={facts} />
    </Card>
  );
}

function ConsentBadge({ isGiven = true }: { isGiven: boolean | undefined }) {
  return <Badge tone={isGiven ? "good" : "warning"}>{isGiven ? "Allowed" : "Refused"}</Badge>;
}

function HistoryCard({ id }: { id: string }) {
  const [maxEvents, setMaxEvents] = useState(EVENTS_PER_REQUEST);
  const history = usePolled(["user-events", id, maxEvents], (signal) => fetchHistory(id, maxEvents, signal), {
    intervalMs: false,
    keepsPreviousData: true,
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
