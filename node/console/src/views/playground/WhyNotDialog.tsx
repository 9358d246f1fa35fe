// Explains for each list why an item is or is not in it.

import type { ExplainVerdict, Explanation, Feature } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ItemPicker, type PickedItem } from "@/catalog/ItemPicker";
import { capitalize, formatCompact } from "@/lib/format";
import type { ListQuery } from "@/lists/listQuery";
import { Badge, type Column, Dialog, ErrorNotice, LoadingState, Table, ApiText } from "@/ui";
import { describeReason } from "./RankedItems";
import type { PreviewedList } from "./usePreviewedList";

const FEATURE_COLUMNS: Column<Feature>[] = [
  { header: "Feature", cell: (feature) => <code>{feature.name}</code> },
  { header: "Value", kind: "number", cell: (feature) => formatCompact(feature.value) },
  { header: "Contribution", kind: "number", cell: (feature) => formatCompact(feature.contribution) },
];

interface WhyNotDialogProps {
  lists: PreviewedList[];
  initialItem?: PickedItem;
  onClose(): void;
}

export function WhyNotDialog({ lists, initialItem, onClose }: WhyNotDialogProps) {
  const [item, setItem] = useState(initialItem);
  return (
    <Dialog title={`Why not ${item?.title || item?.id || "this item"}?`} onClose={onClose}>
      <ItemPicker onPick={setItem} />
      {item === undefined ? (
        <p className="muted">Choose an item that you expected, to see what kept it out of each list.</p>
      ) : (
        lists.map(
          ({ name, query }) => query && <ListExplanation key={name} name={name} query={query} itemId={item.id} />,
        )
      )}
    </Dialog>
  );
}

function ListExplanation({ name, query, itemId }: { name: string; query: ListQuery; itemId: string }) {
  const question = { ...query, item_id: itemId };
  const { data, error } = usePolled(["explain", question], (signal) => client.explain(question, { signal }), {
    intervalMs: false,
  });
  return (
    <section className="explanation stack tight" aria-label={name}>
      <div className="row spread">
        <h3>{name}</h3>
        {data && <VerdictBadge verdict={data.verdict} />}
      </div>
      {data && <ExplanationText explanation={data} />}
      {error && <ErrorNotice error={error} />}
      {!data && !error && <LoadingState />}
    </section>
  );
}

function VerdictBadge({ verdict }: { verdict: ExplainVerdict }) {
  return <Badge tone={verdict === "recommended" ? "good" : "warning"}>{capitalize(verdict.replace("_", " "))}</Badge>;
}

function ExplanationText({ explanation: { message, scored, features = [] } }: { explanation: Explanation }) {
  const strongestFirst = features.toSorted(
    (first, second) => Math.abs(second.contribution) - Math.abs(first.contribution),
  );
  return (
    <>
      <p>
        <ApiText text={message} />
      </p>
      {scored && (
        <p className="muted small">
          {describeReason(scored)}. Score {formatCompact(scored.score)}.
        </p>
      )}
      {features.length > 0 && (
        <details className="small">
          <summary>What the score is made of, before boosts</summary>
          <Table
            label="Features"
            columns={FEATURE_COLUMNS}
            rows={strongestFirst}
            rowKey={(feature) => feature.name}
            pageSize={6}
          />
        </details>
      )}
    </>
  );
}
