// Fetches one of the playground's lists. A preview is not stored as a showing and enrolls nobody in an experiment.

import type { RecommendResponse } from "@docent/client";
import { useMemo } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";
import { useDebounced } from "@/lib/useDebounced";
import type { ListQuery } from "@/lists/listQuery";
import { buildQuery, type ListSettings, type ListSubject } from "./listRequest";

export interface PreviewedList {
  name: string;
  /** What `response` belongs to. It follows the form after a short delay. */
  query: ListQuery | undefined;
  response: Polled<RecommendResponse>;
}

/** Without `settings`, the list is not shown, and nothing is fetched. */
export function usePreviewedList(name: string, subject: ListSubject, settings?: ListSettings): PreviewedList {
  const query = useDebounced(useMemo(() => settings && buildQuery(subject, settings), [subject, settings]));
  // Reasons name items from the user's history, so they need a role of their own.
  const explain = useIsAllowed("get_reasons") || query?.request.user_id === undefined;
  const response = usePolled(
    ["preview", query, explain],
    (signal) => client.preview({ ...query, request: { ...query?.request, explain } }, { signal }),
    { intervalMs: false, isEnabled: query !== undefined, keepsPreviousData: query !== undefined },
  );
  return { name, query, response };
}
