// Fetches one of the playground's lists. A preview is not stored as a showing and enrolls nobody in an experiment.

import type { RecommendRequest, RecommendResponse } from "@docent/client";
import { useMemo } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";
import { useDebounced } from "@/lib/useDebounced";
import { buildRequest, type ListSettings, type ListSubject } from "./listRequest";

export interface PreviewedList {
  name: string;
  /** The request and the version that `response` belongs to. They follow the form after a short delay. */
  request: RecommendRequest | undefined;
  version: number | undefined;
  response: Polled<RecommendResponse>;
}

/** Without `settings`, the list is not shown, and nothing is fetched. */
export function usePreviewedList(name: string, subject: ListSubject, settings?: ListSettings): PreviewedList {
  const current = useMemo(
    () => ({ request: settings && buildRequest(subject, settings.rules), version: settings?.version }),
    [subject, settings],
  );
  const { request, version } = useDebounced(current);
  // Reasons name items from the user's history, so they need a role of their own.
  const explain = useIsAllowed("get_reasons") || request?.user_id === undefined;
  const response = usePolled(
    ["preview", version, request, explain],
    (signal) => client.preview({ version, request: { ...request, explain } }, { signal }),
    { intervalMs: false, isEnabled: request !== undefined, keepsPreviousData: request !== undefined },
  );
  return { name, request, version, response };
}
