// The first page: health, traffic, the live model and what needs attention.

import "./overview.css";
import type { Overview } from "@docent/client";
import { useOverview } from "@/api/queries";
import { Age, Loaded, Page, Permitted } from "@/ui";
import { HealthBadge } from "@/views/cluster/HealthBadge";
import { ProblemsCard } from "@/views/cluster/problems/ProblemsCard";
import { FirstSteps } from "./FirstSteps";
import { ClusterCard, DataCard, LiveModelCard } from "./SummaryCards";
import { TrafficSection } from "./TrafficSection";

export default function OverviewView() {
  const overview = useOverview();
  return (
    <Page
      title="Overview"
      badge={<HealthBadge overview={overview} />}
      description="How the cluster is doing, across all nodes."
      actions={<Age of={overview} />}
    >
      <Permitted operation="get_overview" roles="operate">
        <Loaded from={overview}>{(data) => <OverviewContent overview={data} />}</Loaded>
      </Permitted>
    </Page>
  );
}

function OverviewContent({ overview }: { overview: Overview }) {
  const hasLiveModel = overview.live_model != null;
  const hasServed = overview.traffic.total.queries > 0;
  return (
    <>
      <ProblemsCard problems={overview.cluster.problems} />
      {!hasLiveModel && <FirstSteps eventCount={overview.counts.events} />}
      {(hasLiveModel || hasServed) && <TrafficSection overview={overview} />}
      <div className="summary-cards">
        <LiveModelCard model={overview.live_model ?? undefined} />
        <ClusterCard overview={overview} />
        <DataCard counts={overview.counts} />
      </div>
    </>
  );
}
