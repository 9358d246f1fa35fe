// Nodes, shards and leaders as a live map, with the moves, drains and splits that are under way.

import "./cluster.css";
import type { Overview } from "@docent/client";
import { useIsAllowed, useOverview } from "@/api/queries";
import { formatCount } from "@/lib/format";
import { clusterTotals } from "@/lib/health";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Age, LinkButton, Loaded, Page, Permitted, Stat } from "@/ui";
import { ChangesCard } from "./ChangesCard";
import { CollectionsPage } from "./collections/CollectionsPage";
import { HealthBadge } from "./HealthBadge";
import { ClusterMap } from "./map/ClusterMap";
import { MemberDialog } from "./MemberDialog";
import { ProblemsCard } from "./problems/ProblemsCard";
import { ShardDialog } from "./ShardDialog";
import { ShardsCard } from "./ShardsCard";

export default function ClusterView() {
  return useRoute().segments[1] === "collections" ? <CollectionsPage /> : <ClusterPage />;
}

function ClusterPage() {
  const canListCollections = useIsAllowed("list_collections");
  const overview = useOverview();
  return (
    <Page
      title="Cluster"
      badge={<HealthBadge overview={overview} />}
      description="The data is divided into shards, and each shard has replicas on several nodes."
      actions={
        <>
          <Age of={overview} />
          <LinkButton href={hrefTo(["cluster", "collections"])}>
            {canListCollections ? "Collections" : "Usage and limits"}
          </LinkButton>
        </>
      }
    >
      <Permitted operation="get_overview" roles="operate">
        <Loaded from={overview}>{(data) => <ClusterContent overview={data} />}</Loaded>
      </Permitted>
    </Page>
  );
}

function ClusterContent({ overview }: { overview: Overview }) {
  const { params } = useRoute();
  const { nodes, coordinators, shards, problems } = overview.cluster;
  const chosenMember = [...nodes, ...coordinators].find((member) => String(member.id) === params.get("member"));
  const chosenShard = shards.find((shard) => shard.id === params.get("shard"));
  return (
    <>
      <ClusterStats overview={overview} />
      <ClusterMap overview={overview} />
      <ChangesCard shards={shards} />
      <ProblemsCard problems={problems} />
      <ShardsCard overview={overview} />
      {chosenMember && <MemberDialog member={chosenMember} overview={overview} onClose={closeDialog} />}
      {chosenShard && <ShardDialog shard={chosenShard} overview={overview} onClose={closeDialog} />}
    </>
  );
}

function closeDialog(): void {
  navigate(hrefTo(["cluster"]), { replace: true });
}

function ClusterStats({ overview }: { overview: Overview }) {
  const totals = clusterTotals(overview);
  const changeCount = overview.cluster.shards.filter((shard) => shard.move || shard.split).length;
  return (
    <div className="columns narrow">
      <ShareStat label="Nodes up" count={totals.nodesUp} total={totals.nodeCount} />
      <ShareStat label="Coordinators up" count={totals.coordinatorsUp} total={totals.coordinatorCount} />
      <ShareStat label="Healthy shards" count={totals.shardsHealthy} total={totals.shardCount} />
      <Stat label="Moves and splits" value={formatCount(changeCount)} unit="under way" />
    </div>
  );
}

function ShareStat({ label, count, total }: { label: string; count: number | undefined; total: number }) {
  if (count === undefined) {
    return <Stat label={label} value="Unknown" tone="warning" />;
  }
  return <Stat label={label} value={count} unit={`of ${total}`} tone={count === total ? undefined : "warning"} />;
}
