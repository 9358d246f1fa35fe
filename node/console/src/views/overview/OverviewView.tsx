// The first page: results, health, traffic, the live model and what needs attention.

import "./overview.css";
import type { Overview } from "@docent/client";
import { useIsAllowed, useOverview } from "@/api/queries";
import { Age, Loaded, Page, Permitted } from "@/ui";
import { HealthBadge } from "@/views/cluster/HealthBadge";
import { groupProblems } from "@/views/cluster/problems/problemGroups";
import { ProblemsCard } from "@/views/cluster/problems/ProblemsCard";
import { FirstSteps } from "./FirstSteps";
import { ResultsSection } from "./results/ResultsSection";
import { ClusterCard, DataCard, LiveModelCard } from "./SummaryCards";
import { TrafficSection } from "./TrafficSection";

export default function OverviewView() {
  const overview = useOverview();
  const canSeeCluster = useIsAllowed("get_overview");
  return (
    <Page
      title="Overview"
      badge={<HealthBadge overview={overview} />}
      description={canSeeCluster ? "How your recommendations and the cluster are doing." : undefined}
      actions={<Age of={overview} />}
    >
      {canSeeCluster && <Loaded from={overview}>{(data) => <UrgentCards overview={data} />}</Loaded>}
      <Permitted operation="get_results" roles="catalog, train or operate">
        <ResultsSection />
      </Permitted>
      {overview.data && <ClusterSummary overview={overview.data} />}
    </Page>
  );
}

/** Mere advice, such as to split a shard, does not push the results down. */
function hasSeriousProblem(overview: Overview): boolean {
  return groupProblems(overview.cluster.problems).some((group) => group.severity !== "accent");
}

function UrgentCards({ overview }: { overview: Overview }) {
  return (
    <>
      {hasSeriousProblem(overview) && <ProblemsCard problems={overview.cluster.problems} />}
      {overview.live_model == null && <FirstSteps eventCount={overview.counts.events} />}
    </>
  );
}

function ClusterSummary({ overview }: { overview: Overview }) {
  const hasLiveModel = overview.live_model != null;
  const hasServed = overview.traffic.total.queries > 0;
  return (
    <>
      {!hasSeriousProblem(overview) && <ProblemsCard problems={overview.cluster.problems} />}
      {(hasLiveModel || hasServed) && <TrafficSection overview={overview} />}
      <div className="summary-cards">
        <LiveModelCard model={overview.live_model ?? undefined} cluster={overview.cluster} />
        <ClusterCard overview={overview} />
        <DataCard counts={overview.counts} />
      </div>
    </>
  );
}
