// Explains for each list why an item is or is not in it.

import type { ExplainVerdict, Explanation, Feature } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { capitalize, formatCompact } from "@/lib/format";
import { useDebounced } from "@/lib/useDebounced";
import { Badge, type Column, Dialog, ErrorNotice, LoadingState, Table, ApiText } from "@/ui";
import { ItemIdField } from "./ItemIdField";
import { describeReason } from "./RankedItems";
import type { PreviewedList } from "./usePreviewedList";

const FEATURE_COLUMNS: Column<Feature>[] = [
  { header: "Feature", cell: (feature) => <code>{feature.name}</code> },
  { header: "Value", kind: "number", cell: (feature) => formatCompact(feature.value) },
  { header: "Contribution", kind: "number", cell: (feature) => formatCompact(feature.contribution) },
];

interface WhyNotDialogProps {
  lists: PreviewedList[];
  initialItemId: string;
  onClose(): void;
}

export function WhyNotDialog({ lists, initialItemId, onClose }: WhyNotDialogProps) {
  const [typedId, setTypedId] = useState(initialItemId);
  const itemId = useDebounced(typedId);
  const listedItems = lists.flatMap(({ response }) => response.data?.items ?? []);
  const title = listedItems.find(({ id }) => id === itemId)?.item?.title;
  return (
    <Dialog title={title ? `Why not ${title}?` : "Why not this item?"} onClose={onClose}>
      <ItemIdField value={typedId} onChange={setTypedId} />
      {itemId === "" ? (
        <p className="muted">Enter the id of an item that you expected, to see what kept it out of each list.</p>
      ) : (
        lists.map((list) => <ListExplanation key={list.name} list={list} itemId={itemId} />)
      )}
    </Dialog>
  );
}

function ListExplanation({ list: { name, request = {}, version }, itemId }: { list: PreviewedList; itemId: string }) {
  const question = { item_id: itemId, version, request };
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
          <summary>What the score is made of</summary>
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
