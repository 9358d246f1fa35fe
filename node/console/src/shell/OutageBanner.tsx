// Says on every view when what it shows may be out of date, and what still works.

import { useCaller, useOverview } from "@/api/queries";
import { areCoordinatorsUnreachable } from "@/lib/health";
import { Notice, RelativeTime } from "@/ui";

const OVERVIEW_INTERVAL_MS = 5000;

export function OutageBanner() {
  const caller = useCaller();
  const { data: overview, updatedMs = 0 } = useOverview(OVERVIEW_INTERVAL_MS);

  if (caller.error !== undefined) {
    const otherNodes =
      overview?.cluster.nodes.filter((node) => node.id !== overview.cluster.node && node.is_alive) ?? [];
    const otherAddresses = otherNodes.slice(0, 3).map((node) => node.query_addr);
    return (
      <Notice tone="danger" title="The node that serves this page does not answer">
        You see what it last reported, and the console keeps trying.
        {otherAddresses.length > 0 && ` Other nodes serve the same console: ${otherAddresses.join(", ")}.`}
      </Notice>
    );
  }

  if (overview !== undefined && areCoordinatorsUnreachable(overview)) {
    const ageMs = overview.metadata_age_ms;
    return (
      <Notice tone="warning" title="The coordinators are unreachable">
        Recommendations and events do not need them. Training, repairs, and changes of models and keys are paused.
        Nodes, jobs and models are shown as this node last knew them
        {ageMs != null && (
          <>
            , <RelativeTime timeMs={updatedMs - ageMs} />
          </>
        )}
        .
      </Notice>
    );
  }
  return null;
}
