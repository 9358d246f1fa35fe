// The running jobs, the live model and all versions.

import type { Model } from "@docent/client";
import { Boxes } from "lucide-react";
import { useModels } from "@/api/queries";
import { formatBytes, formatCount } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, Card, EmptyState, Facts, Loaded, RelativeTime } from "@/ui";
import { importFacts } from "../origin";
import { CurrentJobs } from "../jobs/CurrentJobs";
import { modelBytes } from "../quality/metrics";
import { QualitySummary } from "../quality/QualitySummary";
import { VersionsTable } from "./VersionsTable";

export function VersionsTab() {
  const models = useModels();
  const liveModel = models.data?.find((model) => model.state === "live");
  return (
    <>
      <CurrentJobs />
      {liveModel && <LiveModel model={liveModel} />}
      <Card title="All versions" actions={<Age of={models} />} isFlush>
        <Loaded from={models}>
          {(versions) => (versions.length > 0 ? <VersionsTable models={versions} /> : <NoVersions />)}
        </Loaded>
      </Card>
    </>
  );
}

function LiveModel({ model }: { model: Model }) {
  const { users, items, positives } = model.metrics;
  const reportLink = (
    <a className="small" href={hrefTo(["models", "jobs", model.job])}>
      Full report
    </a>
  );
  return (
    <Card title={`Live model: version ${model.version}`} actions={reportLink}>
      <div className="columns live-model">
        <QualitySummary model={model} />
        <Facts
          facts={[
            { label: "Algorithm", value: model.settings.algorithm },
            ...importFacts(model),
            { label: "Trained", value: <RelativeTime timeMs={model.created_ms} /> },
            { label: "Size", value: formatBytes(modelBytes(model)) },
            { label: "Trained users", value: users && formatCount(users) },
            { label: "Trained items", value: items && formatCount(items) },
            { label: "Likes", value: positives && formatCount(positives) },
          ]}
        />
      </div>
    </Card>
  );
}

function NoVersions() {
  return (
    <EmptyState icon={Boxes} title="No model has been trained yet">
      Once you have <a href={hrefTo(["data"])}>imported events</a>, train a model on them. Until then, users get the
      most popular items.
    </EmptyState>
  );
}
