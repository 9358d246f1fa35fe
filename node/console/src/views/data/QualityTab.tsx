// Warnings about the stored data that would make recommendations worse, each with its fix.

import type { DataQualityReport, DataQualityWarning } from "@docent/client";
import { CircleCheck, RefreshCw } from "lucide-react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { formatList, pluralize } from "@/lib/format";
import { Age, Button, Card, EmptyState, Loaded, Notice, ApiText } from "@/ui";
import { ExposureCharts } from "./ExposureCharts";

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
    <>
      <Card title="Data quality" description={quality.data && describeSample(quality.data)} actions={actions}>
        <Loaded from={quality}>{(report) => <Findings report={report} />}</Loaded>
      </Card>
      <ExposureCharts days={quality.data?.exposure_days ?? []} />
    </>
  );
}

function describeSample({ sample }: DataQualityReport): string {
  const counts = [pluralize(sample.events, "event"), pluralize(sample.users, "user"), pluralize(sample.items, "item")];
  const extent = sample.has_all_events && sample.has_all_items ? "all data:" : "a sample of";
  return `From ${extent} ${formatList(counts)}.`;
}

function Findings({ report }: { report: DataQualityReport }) {
  return (
    <div className="stack tight">
      {report.warnings.length === 0 && (
        <EmptyState icon={CircleCheck} tone="good" title="No problems were found">
          Docent checked event types, values, timestamps, the spread over users and items, and the catalog’s metadata.
        </EmptyState>
      )}
      {report.warnings.map((warning, index) => (
        <Finding key={index} finding={warning} tone="warning" />
      ))}
      {report.advice.map((advice) => (
        <Finding key={advice.kind} finding={advice} tone="accent" />
      ))}
    </div>
  );
}

function Finding({ finding, tone }: { finding: DataQualityWarning; tone: "warning" | "accent" }) {
  return (
    <Notice tone={tone}>
      <p>
        <strong>
          <ApiText text={finding.message} />
        </strong>
      </p>
      <p>
        <ApiText text={finding.fix} />
      </p>
    </Notice>
  );
}
