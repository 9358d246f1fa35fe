// Lists, creates, limits and drops collections. The key of a collection sees only the usage of its own.

import type { Collection } from "@docent/client";
import { Plus } from "lucide-react";
import { useState } from "react";
import { DEFAULT_COLLECTION, hrefToCollection } from "@/api/collection";
import { useCaller, useCollections, useIsAllowed } from "@/api/queries";
import { formatTime } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Badge, Button, Card, type Column, Dialog, Loaded, Page, Table } from "@/ui";
import { CreateDialog, DropDialog, LimitsDialog, UndropDialog } from "./CollectionDialogs";
import { CollectionUsage, describeLimits } from "./CollectionUsage";

type CollectionAction = "Usage" | "Limits" | "Drop" | "Undrop";

export function CollectionsPage() {
  const [isCreating, setIsCreating] = useState(false);
  const ownCollection = useCaller().data?.collection;
  const collections = useCollections();
  const canList = useIsAllowed("list_collections");
  const canCreate = useIsAllowed("create_collection");
  return (
    <Page
      title="Collections"
      parent={{ label: "Cluster", href: hrefTo(["cluster"]) }}
      description="Each collection has its own users, items, events, models and keys."
      actions={
        canCreate && (
          <Button variant="primary" icon={Plus} onClick={() => setIsCreating(true)}>
            Create collection
          </Button>
        )
      }
    >
      {canList || ownCollection == null ? (
        <Card isFlush>
          <Loaded from={collections}>{(rows) => <CollectionsTable rows={rows} />}</Loaded>
        </Card>
      ) : (
        <Card title={ownCollection}>
          <CollectionUsage name={ownCollection} />
        </Card>
      )}
      {isCreating && <CreateDialog onClose={() => setIsCreating(false)} />}
    </Page>
  );
}

function CollectionsTable({ rows }: { rows: Collection[] }) {
  const [chosen, setChosen] = useState<{ action: CollectionAction; collection: Collection }>();
  const canSetLimits = useIsAllowed("set_collection_limits");
  const canDrop = useIsAllowed("drop_collection");
  const close = () => setChosen(undefined);

  function actionButton(action: CollectionAction, collection: Collection) {
    return (
      <Button isSmall aria-label={`${action}: ${collection.name}`} onClick={() => setChosen({ action, collection })}>
        {action}
      </Button>
    );
  }

  const columns: Column<Collection>[] = [
    { header: "Name", cell: (row) => <CollectionName collection={row} /> },
    {
      header: "Live model",
      isSecondary: true,
      cell: (row) => (row.live_version === 0 ? "None" : `Version ${row.live_version}`),
    },
    { header: "Limits", isSecondary: true, cell: (row) => describeLimits(row.limits) },
    { header: "Shards", kind: "number", isSecondary: true, cell: (row) => row.user_shards + row.item_shards },
    {
      header: "Actions",
      kind: "actions",
      cell: (row) =>
        row.state === "dropped" ? (
          canDrop && actionButton("Undrop", row)
        ) : (
          <>
            {actionButton("Usage", row)}
            {canSetLimits && actionButton("Limits", row)}
            {canDrop && row.name !== DEFAULT_COLLECTION && actionButton("Drop", row)}
          </>
        ),
    },
  ];
  return (
    <>
      <Table label="Collections" columns={columns} rows={rows} rowKey={(row) => row.id} />
      {chosen?.action === "Usage" && (
        <Dialog title={`Usage of ${chosen.collection.name}`} isWide onClose={close}>
          <CollectionUsage name={chosen.collection.name} />
        </Dialog>
      )}
      {chosen?.action === "Limits" && <LimitsDialog collection={chosen.collection} onClose={close} />}
      {chosen?.action === "Drop" && <DropDialog collection={chosen.collection} onClose={close} />}
      {chosen?.action === "Undrop" && <UndropDialog collection={chosen.collection} onClose={close} />}
    </>
  );
}

function CollectionName({ collection: { name, state, delete_at_ms: deleteAtMs } }: { collection: Collection }) {
  if (state !== "dropped") {
    return <a href={hrefToCollection(name)}>{name}</a>;
  }
  return (
    <>
      {name} <Badge tone="warning">Dropped</Badge>
      <div className="muted small">
        {deleteAtMs == null ? "Kept until it is dropped again" : `Will be deleted on ${formatTime(deleteAtMs)}`}
      </div>
    </>
  );
}
