// One replica on the map, and the legend that explains the chips.

import { ArrowDownToLine, ArrowUpFromLine, type LucideIcon, Split, TriangleAlert } from "lucide-react";
import { hrefTo } from "@/lib/route";
import { nameShard } from "../placementText";
import type { MapReplica, ReplicaChange } from "./mapLayout";

type ChipLook = Omit<MapReplica, "shardId">;

const CHANGE_ICONS: Record<ReplicaChange, LucideIcon> = {
  arriving: ArrowDownToLine,
  leaving: ArrowUpFromLine,
  splitting: Split,
};

const FOLLOWER: ChipLook = { role: "follower", change: undefined, isShardUnavailable: false };

const LEGEND: { label: string; look: ChipLook }[] = [
  { label: "Leader", look: { ...FOLLOWER, role: "leader" } },
  { label: "Follower", look: FOLLOWER },
  { label: "Offline", look: { ...FOLLOWER, role: "offline" } },
  { label: "Arriving", look: { ...FOLLOWER, change: "arriving" } },
  { label: "Leaving", look: { ...FOLLOWER, change: "leaving" } },
  { label: "Splitting", look: { ...FOLLOWER, change: "splitting" } },
  { label: "No majority", look: { ...FOLLOWER, isShardUnavailable: true } },
];

interface ReplicaChipProps {
  replica: MapReplica;
  isHighlighted: boolean;
  onHover(shardId: string | undefined): void;
}

export function ReplicaChip({ replica, isHighlighted, onHover }: ReplicaChipProps) {
  const { shardId, collection, role, change, isShardUnavailable } = replica;
  const states = [role, change, isShardUnavailable && "the shard has no majority"].filter(Boolean);
  const description = `${nameShard({ id: shardId, collection })}: ${states.join(", ")}`;
  return (
    // The table of shards has the same links, so the keyboard need not pass hundreds of chips.
    <a
      className={chipClass(replica)}
      href={hrefTo(["cluster"], { shard: shardId })}
      tabIndex={-1}
      title={description}
      aria-label={description}
      data-highlighted={isHighlighted}
      onPointerEnter={() => onHover(shardId)}
      onPointerLeave={() => onHover(undefined)}
    >
      <ChipIcon look={replica} />
      {shardId.split("/")[1]}
    </a>
  );
}

export function MapLegend() {
  return (
    <ul className="map-legend plain-list" aria-label="Legend">
      {LEGEND.map(({ label, look }) => (
        <li key={label}>
          <span className={chipClass(look)}>
            <ChipIcon look={look} />
          </span>
          {label}
        </li>
      ))}
    </ul>
  );
}

function chipClass({ role, change, isShardUnavailable }: ChipLook): string {
  return `replica-chip ${role} ${change ?? ""} ${isShardUnavailable ? "unavailable" : ""}`;
}

function ChipIcon({ look: { role, change, isShardUnavailable } }: { look: ChipLook }) {
  if (isShardUnavailable && role !== "offline") {
    return <TriangleAlert />;
  }
  const Icon = change && CHANGE_ICONS[change];
  return Icon && <Icon />;
}
