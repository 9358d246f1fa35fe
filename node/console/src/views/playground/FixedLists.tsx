// The lists that the playground shows without rules of their own: the rows of a page, and the questions for a new user.

import type { RecommendRequest, RecommendResponse } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { useDebounced } from "@/lib/useDebounced";
import { buildListQuery, findMissingInput } from "@/lists/listQuery";
import { Card, ErrorState, Loaded } from "@/ui";
import { MissingSubject, NoItems } from "./ListCard";
import { LIST_LABELS, type ListSubject, toPageView } from "./listRequest";
import { RankedItems } from "./RankedItems";
import { ResponseNotices } from "./ResponseNotices";

/** The rows from top to bottom. Those for items are left out until an item is chosen. */
const ROW_KINDS = ["buy_again", "bought_together", "similar", "recommendations", "popular"] as const;

interface PageRow {
  title: string;
  result: RecommendResponse | Error;
}

interface PageRowsProps {
  subject: ListSubject;
  itemCount: number | undefined;
}

export function PageRows({ subject: typedSubject, itemCount }: PageRowsProps) {
  const subject = useDebounced(typedSubject);
  const n = useDebounced(itemCount);
  const explain = useIsAllowed("get_reasons");
  const hasUser = subject.userId.trim() !== "";
  const page = usePolled(["rows", subject, n, explain], (signal) => previewRows(subject, { n, explain }, signal), {
    intervalMs: false,
    isEnabled: hasUser,
  });
  if (!hasUser) {
    return <MissingSubject />;
  }
  return (
    <Loaded from={page}>
      {(rows) => (
        <div className="columns">
          {rows.map((row, index) => (
            <FixedList key={row.title} title={`Row ${index + 1}: ${row.title}`} result={row.result} />
          ))}
        </div>
      )}
    </Loaded>
  );
}

/** Previews each row without the items of those above it. The API's call for rows would take part in experiments. */
async function previewRows(
  subject: ListSubject,
  { n, explain }: Pick<RecommendRequest, "n" | "explain">,
  signal: AbortSignal,
): Promise<PageRow[]> {
  const rows: PageRow[] = [];
  const shownIds: string[] = [];
  for (const list of ROW_KINDS) {
    const rules = { list, n };
    const view = toPageView(subject, findMissingInput(rules, {}) === "product" ? ["user", "item"] : ["user"]);
    if (findMissingInput(rules, view) !== undefined) {
      continue;
    }
    const query = buildListQuery({ rules }, view);
    const request = { ...query.request, exclude_ids: shownIds, explain };
    const result = await client.preview({ ...query, request }, { signal }).catch((error: Error) => error);
    rows.push({ title: LIST_LABELS[list === "recommendations" ? "user" : list], result });
    if (!(result instanceof Error)) {
      shownIds.push(...result.items.map(({ id }) => id));
    }
  }
  return rows;
}

export function OnboardingList({ itemCount }: { itemCount: number | undefined }) {
  // Onboarding has no preview, but a list that is not shown counts in no results.
  const query = { n: useDebounced(itemCount), shown: false };
  const list = usePolled(["onboarding", query], (signal) => client.onboarding(query, { signal }), {
    intervalMs: false,
  });
  return <Loaded from={list}>{(result) => <FixedList title={LIST_LABELS.onboarding} result={result} />}</Loaded>;
}

function FixedList({ title, result }: PageRow) {
  return (
    <Card title={title} isFlush>
      {result instanceof Error ? (
        <ErrorState error={result} />
      ) : (
        <>
          {result.items.length === 0 ? <NoItems /> : <RankedItems listName={title} items={result.items} />}
          <ResponseNotices response={result} />
        </>
      )}
    </Card>
  );
}
