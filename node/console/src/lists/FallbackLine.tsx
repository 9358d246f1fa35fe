// Says that a list is its scenario's fallback, and why.

import type { FallbackReason, RecommendResponse } from "@docent/client";
import { LIST_KINDS } from "@/lib/listKinds";

const FALLBACK_REASONS: Record<FallbackReason, string> = {
  missing_item: "no product is chosen",
  missing_user: "no user is chosen",
  unknown_item: "the product is unknown",
  unknown_user: "nothing is known about this user",
  empty_list: "the list would be empty",
};

export function FallbackLine({ fallback }: Pick<RecommendResponse, "fallback">) {
  if (!fallback) {
    return null;
  }
  return (
    <p className="muted small">
      This is the fallback, {LIST_KINDS[fallback.list].label}, because {FALLBACK_REASONS[fallback.reason]}.
    </p>
  );
}
