// Marks items as fees, which the schema calls ancillary items.

import { X } from "lucide-react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { useAction } from "@/api/useAction";
import { usePolled } from "@/api/usePolled";
import { ItemPicker } from "@/catalog/ItemPicker";
import { ItemSummary } from "@/catalog/ItemSummary";
import { Badge, Button, Card, type Column, ErrorNotice, IconButton, Loaded, Table } from "@/ui";

interface FeeMark {
  itemId: string;
  /** Undefined leaves the decision to training. */
  isFee: boolean | undefined;
}

async function saveMark({ itemId, isFee }: FeeMark): Promise<void> {
  // The schema holds its revision, so a change by somebody else between the two calls gives a conflict.
  const schema = await client.schema.get();
  const marks = new Map(Object.entries(schema.ancillary_items ?? {}));
  if (isFee === undefined) {
    marks.delete(itemId);
  } else {
    marks.set(itemId, isFee);
  }
  await client.schema.put({ ...schema, ancillary_items: Object.fromEntries(marks) });
}

export function FeesCard() {
  const canChange = useIsAllowed("apply_schema");
  const schema = usePolled(["schema"], (signal) => client.schema.get({ signal }));
  const mark = useAction(saveMark);
  const columns: Column<FeeMark>[] = [
    { header: "Item", cell: ({ itemId }) => <ItemSummary id={itemId} /> },
    {
      header: "Marked as",
      cell: ({ isFee }) => (isFee ? <Badge tone="warning">Fee</Badge> : <Badge>Not a fee</Badge>),
    },
  ];
  if (canChange) {
    columns.push({
      header: "Actions",
      kind: "actions",
      cell: ({ itemId, isFee }) =>
        isFee ? (
          <Button isSmall onClick={() => mark.run({ itemId, isFee: false })}>
            Unmark
          </Button>
        ) : (
          <IconButton icon={X} label="Let training decide" onClick={() => mark.run({ itemId, isFee: undefined })} />
        ),
    });
  }
  return (
    <Card
      title="Fees"
      description="Postage, bags and fees appear in no row. Training finds the common ones. A mark applies at once."
    >
      {canChange ? (
        <ItemPicker label="Mark an item as a fee" onPick={({ id }) => mark.run({ itemId: id, isFee: true })} />
      ) : (
        <p className="muted">Marking a fee needs the role catalog or operate.</p>
      )}
      {mark.error && <ErrorNotice error={mark.error} />}
      <Loaded from={schema}>
        {({ ancillary_items }) => (
          <Table<FeeMark>
            label="Fees"
            columns={columns}
            rows={Object.entries(ancillary_items ?? {}).map(([itemId, isFee]) => ({ itemId, isFee }))}
            rowKey={({ itemId }) => itemId}
            pageSize={10}
            empty={null}
          />
        )}
      </Loaded>
    </Card>
  );
}
