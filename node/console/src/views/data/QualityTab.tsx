// Warnings about the stored data that would make recommendations worse, each with its fix.

import type { DataQualityReport } from "@docent/client";
import { CircleCheck, RefreshCw } from "lucide-react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { formatList, pluralize } from "@/lib/format";
import { Age, Button, Card, EmptyState, Loaded, Notice, ApiText } from "@/ui";

export function QualityTab() {
  // Each call reads a new sample, which is too costly to repeat by itself.
  const quality = usePolled(["data-quality"], (signal) => client.dataQuality({ signal }), { intervalMs: false });
  const actions = (
    <>
      <Age of={quality} verb="Checked" />
      <Button isSmall icon={RefreshCw} isBusy={quality.isFetching} onClick={quality.refresh}>
        Check again
      </Button>
    </>
  );
  return (
    <Card title="Data quality" description={quality.data && describeSample(quality.data)} actions={actions}>
      <Loaded from={quality}>{({ warnings }) => <QualityWarnings warnings={warnings} />}</Loaded>
    </Card>
  );
}

function describeSample({ sample }: DataQualityReport): string {
  const counts = [pluralize(sample.events, "event"), pluralize(sample.users, "user"), pluralize(sample.items, "item")];
  const extent = sample.has_all_events && sample.has_all_items ? "all data:" : "a sample of";
  return `From ${extent} ${formatList(counts)}.`;
}

function QualityWarnings({ warnings }: Pick<DataQualityReport, "warnings">) {
  if (warnings.length === 0) {
    return (
      <EmptyState icon={CircleCheck} tone="good" title="No problems were found">
        Docent checked event types, values, timestamps, the spread over users and items, and the catalog’s metadata.
      </EmptyState>
    );
  }
  return (
    <div className="stack tight">
      {warnings.map((warning, index) => (
        <Notice key={index} tone="warning">
          <p>
            <strong>
              <ApiText text={warning.message} />
            </strong>
          </p>
          <p>
            <ApiText text={warning.fix} />
          </p>
        </Notice>
      ))}
    </div>
  );
}
