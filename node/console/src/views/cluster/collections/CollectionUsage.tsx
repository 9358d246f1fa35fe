// What a collection holds, beside its limits.

import type { CollectionLimits } from "@docent/client";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { formatBytes, formatCount, formatList } from "@/lib/format";
import { Facts, Loaded, Notice } from "@/ui";

export function CollectionUsage({ name }: { name: string }) {
  const collection = usePolled(["collection", name], (signal) => client.collections.get(name, { signal }));
  return (
    <Loaded from={collection}>
      {({ usage, limits }) => (
        <>
          {usage == null ? (
            <Notice>Your API key may not see the usage.</Notice>
          ) : (
            <Facts
              facts={[
                { label: "Users with events", value: formatCount(usage.users) },
                { label: "Items", value: formatCount(usage.items) },
                { label: "Events", value: formatCount(usage.events) },
                { label: "Stored data", value: formatBytes(usage.stored_bytes) },
                { label: "Live model", value: formatBytes(usage.model_bytes) },
              ]}
            />
          )}
          <p className="muted">Limits: {describeLimits(limits)}</p>
          {usage != null && usage.missing_shards.length > 0 && (
            <Notice tone="warning">These counts lack {formatList(usage.missing_shards)}.</Notice>
          )}
        </>
      )}
    </Loaded>
  );
}

export function describeLimits(limits: CollectionLimits): string {
  const parts = [
    limits.requests_per_second != null && `${formatCount(limits.requests_per_second)} requests/s`,
    limits.stored_bytes != null && `${formatBytes(limits.stored_bytes)} stored`,
    limits.model_bytes != null && `${formatBytes(limits.model_bytes)} per model`,
  ];
  return parts.filter(Boolean).join(" · ") || "None";
}
