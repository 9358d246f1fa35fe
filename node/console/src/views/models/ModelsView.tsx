// Model versions, training jobs and schedules.

import "./models.css";
import { Play, Undo2 } from "lucide-react";
import { useState } from "react";
import { useIsAllowed, useModels } from "@/api/queries";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Button, Page, Permitted, Tabs } from "@/ui";
import { CompareTab } from "./compare/CompareTab";
import { JobsTab } from "./jobs/JobsTab";
import { JobReportPage } from "./report/JobReportPage";
import { SchedulesTab } from "./training/SchedulesTab";
import { TrainDialog } from "./training/TrainDialog";
import { RollBackDialog } from "./versions/ActivationDialogs";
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
        <Tabs label="Models" tabs={tabs} />
        <currentTab.component />
      </Permitted>
    </Page>
  );
}

function ModelActions() {
  const { segments, params } = useRoute();
  const [isRollingBack, setIsRollingBack] = useState(false);
  const models = useModels().data ?? [];
  if (!useIsAllowed("start_training")) {
    return <span className="muted small">Training and activating models needs the role train.</span>;
  }

  const liveModel = models.find((model) => model.state === "live");
  const canRollBack = liveModel !== undefined && models.some((model) => model.state === "retired");
  return (
    <>
      {canRollBack && (
        <Button icon={Undo2} onClick={() => setIsRollingBack(true)}>
          Roll back
        </Button>
      )}
      <Button variant="primary" icon={Play} onClick={() => navigate(hrefTo(segments, { train: 1 }), { replace: true })}>
        Train a model
      </Button>
      {isRollingBack && liveModel && (
        <RollBackDialog liveVersion={liveModel.version} onClose={() => setIsRollingBack(false)} />
      )}
      {params.has("train") && <TrainDialog />}
    </>
  );
}
