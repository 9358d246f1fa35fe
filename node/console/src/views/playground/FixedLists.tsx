// The lists that the playground shows without rules of their own: the rows of a page, and the questions for a new user.

import type { RecommendRequest, RecommendResponse } from "@docent/client";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { useDebounced } from "@/lib/useDebounced";
import { Card, ErrorState, Loaded } from "@/ui";
import { MissingSubject, NoItems } from "./ListCard";
import { buildRequest, LIST_KINDS, type ListSubject } from "./listRequest";
import { RankedItems } from "./RankedItems";
import { ResponseNotices } from "./ResponseNotices";

/** The rows from top to bottom. Those for items are left out until an item is chosen. */
const ROW_KINDS = ["buy_again", "bought_together", "similar", "user", "popular"] as const;

interface PageRow {
  title: string;
  result: RecommendResponse | Error;
}

export function PageRows({ subject: typedSubject }: { subject: ListSubject }) {
  const subject = useDebounced(typedSubject);
  const explain = useIsAllowed("get_reasons");
  const page = usePolled(["rows", subject, explain], (signal) => previewRows(subject, explain, signal), {
    intervalMs: false,
    isEnabled: subject.userId !== "",
  });
  if (subject.userId === "") {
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
async function previewRows(subject: ListSubject, explain: boolean, signal: AbortSignal): Promise<PageRow[]> {
  const rows: PageRow[] = [];
  const shownIds: string[] = [];
  for (const kind of ROW_KINDS) {
    const row = buildRequest({ ...subject, kind, items: subject.items.slice(-1), window: "" }, {});
    if (row === undefined) {
      continue;
    }
    const request: RecommendRequest = { ...row, user_id: subject.userId, exclude_ids: shownIds, explain };
    const result = await client.preview({ request }, { signal }).catch((error: Error) => error);
    rows.push({ title: LIST_KINDS[kind].label, result });
    if (!(result instanceof Error)) {
      shownIds.push(...result.items.map(({ id }) => id));
    }
  }
  return rows;
}

export function OnboardingList({ itemCount }: { itemCount: number }) {
  const query = { n: itemCount, shown: false };
  const list = usePolled(["onboarding", query], (signal) => client.onboarding(query, { signal }), {
    intervalMs: false,
  });
  return <Loaded from={list}>{(result) => <FixedList title={LIST_KINDS.onboarding.label} result={result} />}</Loaded>;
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
