// Model versions, training jobs and schedules.

import "./models.css";
import { Play, Undo2 } from "lucide-react";
import { useState } from "react";
import { useIsAllowed, useModels, useOverview } from "@/api/queries";
import { toSentence } from "@/lib/format";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Button, Notice, Page, Permitted, Tabs } from "@/ui";
import { CompareTab } from "./compare/CompareTab";
import { JobsTab } from "./jobs/JobsTab";
import { JobReportPage } from "./report/JobReportPage";
import { SchedulesTab } from "./training/SchedulesTab";
import { TrainDialog } from "./training/TrainDialog";
import { type Rollback, RollBackDialog } from "./versions/ActivationDialogs";
import { VersionsTab } from "./versions/VersionsTab";

const TABS = [
  { segment: undefined, label: "Versions", component: VersionsTab },
  { segment: "jobs", label: "Jobs", component: JobsTab },
  { segment: "compare", label: "Compare", component: CompareTab },
  { segment: "schedules", label: "Schedules", component: SchedulesTab },
] as const;

export default function ModelsView() {
  const [, tabSegment, jobId] = useRoute().segments;
  const canRead = useIsAllowed("list_jobs");
  if (canRead && tabSegment === "jobs" && jobId !== undefined) {
    return <JobReportPage key={jobId} jobId={Number(jobId)} />;
  }

  const currentTab = TABS.find((tab) => tab.segment === tabSegment) ?? TABS[0];
  const tabs = TABS.map((tab) => ({
    label: tab.label,
    href: hrefTo(tab.segment ? ["models", tab.segment] : ["models"]),
    isCurrent: tab === currentTab,
  }));
  return (
    <Page
      title="Models"
      description="Each training job makes a new version. One version is live and serves recommendations."
      actions={canRead && <ModelActions />}
    >
      <Permitted operation="list_jobs" roles="train or operate">
        <PausedUpdatesNotice />
        <Tabs label="Models" tabs={tabs} />
        <currentTab.component />
      </Permitted>
    </Page>
  );
}

function PausedUpdatesNotice() {
  const cluster = useOverview().data?.cluster;
  if (cluster?.model_updates !== "paused" || cluster.model_updates_reason == null) {
    return null;
  }
  return (
    <Notice tone="neutral" title="Automatic updates are paused">
      {toSentence(cluster.model_updates_reason)}
    </Notice>
  );
}

function ModelActions() {
  const { segments, params } = useRoute();
  // The dialog keeps the versions for which it was opened. If they change meanwhile, the cluster refuses the rollback.
  const [rollback, setRollback] = useState<Rollback>();
  const models = useModels().data ?? [];
  if (!useIsAllowed("start_training")) {
    return <span className="muted small">Training and activating models needs the role train.</span>;
  }

  const liveModel = models.find((model) => model.state === "live");
  const target = models.find((model) => model.is_rollback_target);
  return (
    <>
      {liveModel && target && (
        <Button icon={Undo2} onClick={() => setRollback({ from: liveModel.version, to: target.version })}>
          Roll back
        </Button>
      )}
      <Button variant="primary" icon={Play} onClick={() => navigate(hrefTo(segments, { train: 1 }), { replace: true })}>
        Train a model
      </Button>
      {rollback && <RollBackDialog rollback={rollback} onClose={() => setRollback(undefined)} />}
      {params.has("train") && <TrainDialog />}
    </>
  );
}
