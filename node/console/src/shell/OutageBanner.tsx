// Says on every view when what it shows may be out of date, and what still works.

import { describeError } from "@/api/errors";
import { useCaller, useConnection, useOverview } from "@/api/queries";
import { areCoordinatorsUnreachable } from "@/lib/health";
import { useRoute } from "@/lib/navigation";
import { Notice, RelativeTime } from "@/ui";

const OVERVIEW_INTERVAL_MS = 5000;

export function OutageBanner() {
  const caller = useCaller();
  const connection = useConnection();
  const { data: overview, updatedMs = 0 } = useOverview(OVERVIEW_INTERVAL_MS);

  if (connection === "down") {
    return (
      <Notice tone="danger" title="The node that serves this page does not answer">
        You see what it last reported, and the console keeps trying.
        <OtherNodeLinks addresses={caller.data?.other_nodes ?? []} />
      </Notice>
    );
  }

  if (caller.error !== undefined) {
    const { title, detail } = describeError(caller.error);
    return (
      <Notice tone="warning" title={title}>
        {detail} You see earlier figures, and the console keeps trying.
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

function OtherNodeLinks({ addresses }: { addresses: string[] }) {
  // The links follow the route.
  useRoute();
  if (addresses.length === 0) {
    return null;
  }
  return (
    <div className="row">
      Other nodes serve the same console:
      {addresses.map((address) => (
        <a key={address} href={`${location.protocol}//${address}/${location.search}${location.hash}`}>
          {address}
        </a>
      ))}
    </div>
  );
}
