// What the live version's job has measured for a scenario's kind of list.

import type { ListKind } from "@docent/client";
import { useServableModels } from "@/api/choices";
import { useIsAllowed } from "@/api/queries";
import { capitalize } from "@/lib/format";

/** Without `kind`, the request chooses the kind of list, so all figures are shown. */
export function ListQuality({ kind }: { kind: ListKind | null | undefined }) {
  const canRead = useIsAllowed("list_models");
  const live = useServableModels().find(({ state }) => state === "live");
  if (!canRead) {
    return <p className="muted small">The figures are shown to the roles train and operate.</p>;
  }
  if (live === undefined) {
    return <p className="muted small">The figures appear once a model is live.</p>;
  }
  const reports = live.lists?.filter(({ list }) => kind == null || list === kind) ?? [];
  if (reports.length === 0) {
    return <p className="muted small">Training does not measure this kind. An experiment can.</p>;
  }
  return (
    <div className="stack tight small">
      {reports.map(({ list, text }) => (
        <p key={list}>{capitalize(text)}</p>
      ))}
    </div>
  );
}
