// The row before and after the unsaved changes, for a product, a user and a date.

import type { FallbackReason, RecommendedItem, RecommendResponse, Scenario } from "@docent/client";
import { useMemo } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { SourceItemLine } from "@/catalog/SourceItemLine";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { useDebounced } from "@/lib/useDebounced";
import { HISTORY_KINDS, LIST_KINDS } from "@/lib/listKinds";
import { Badge, Card, ErrorNotice, Loaded, Notice, type Tone } from "@/ui";
import { ResponseNotices } from "@/views/playground/ResponseNotices";
import { toFieldError } from "./formContext";
import { ItemField, SuggestingField, TimeField } from "./inputs";

const FALLBACK_REASONS: Record<FallbackReason, string> = {
  missing_item: "no product is chosen",
  missing_user: "no user is chosen",
  unknown_item: "the product is unknown",
  unknown_user: "nothing is known about this user",
  empty_list: "the list would be empty",
};

/** The fields of a request that describe a page view. */
export interface PreviewSubject {
  item_id?: string;
  user_id?: string;
  at?: string;
}

interface Preview extends RecommendResponse {
  /** What the kind of list needs and the viewer has not chosen. A visitor's page would send it. */
  missingInput?: "product" | "user";
}

function needsProduct({ list }: Scenario): boolean {
  return list === "similar" || list === "bought_together";
}

/** Puts a row that needs a product on the best seller's page, until the viewer chooses another product or none. */
export function useExampleProduct(scenario: Scenario, chosen: PreviewSubject): PreviewSubject {
  const bestSellers = usePolled(
    ["example-product"],
    (signal) => client.preview({ request: { list: "popular", n: 1 } }, { signal }),
    { isReadOnce: true, isEnabled: useIsAllowed("preview_recommendations") && needsProduct(scenario) },
  );
  const exampleId = bestSellers.data?.items[0]?.id;
  return useMemo(() => ({ item_id: exampleId, ...chosen }), [exampleId, chosen]);
}

async function fetchPreview(body: { draft: Scenario; request: PreviewSubject }, signal: AbortSignal): Promise<Preview> {
  const preview: Preview = await client.preview(body, { signal });
  if (needsProduct(body.draft) && !body.request.item_id) {
    preview.missingInput = "product";
  } else if (body.draft.list && HISTORY_KINDS.includes(body.draft.list) && !body.request.user_id) {
    preview.missingInput = "user";
  }
  return preview;
}

/** Fetches a scenario's list once the typing has paused. Both arguments must keep their identity between renders. */
export function usePreview(scenario: Scenario, subject: PreviewSubject): Polled<Preview> {
  const body = { draft: useDebounced(scenario), request: useDebounced(subject) };
  const preview = usePolled(["scenario-preview", body], (signal) => fetchPreview(body, signal), {
    intervalMs: false,
    isEnabled: useIsAllowed("preview_recommendations"),
    keepsPreviousData: true,
  });
  // An error about earlier rules could appear at the wrong one.
  return body.draft === scenario ? preview : { ...preview, error: undefined };
}

interface PreviewCardProps {
  subject: PreviewSubject;
  before: Polled<Preview>;
  /** Undefined while there are no unsaved changes. */
  after: Polled<Preview> | undefined;
  onChange(subject: PreviewSubject): void;
}

export function PreviewCard({ subject, before, after, onChange }: PreviewCardProps) {
  const canNameUsers = useIsAllowed("preview_user_or_version");
  const exampleUsers = useExampleUsers().data ?? [];
  const response = (after ?? before).data;
  return (
    <Card title="Preview" description="Visitors do not see it, and it counts in no results.">
      <ItemField
        label="On the page of"
        itemId={subject.item_id ?? ""}
        onChange={(id) => onChange({ ...subject, item_id: id || undefined })}
      />
      <div className="field-pairs">
        <SuggestingField
          label="For the user"
          placeholder="A new visitor"
          hint={canNameUsers ? undefined : "This needs the role train or operate."}
          disabled={!canNameUsers}
          suggestions={exampleUsers.map(({ user_id }) => String(user_id))}
          value={subject.user_id ?? ""}
          onChange={(id) => onChange({ ...subject, user_id: id || undefined })}
        />
        <TimeField
          label="On another date"
          path="at"
          value={subject.at}
          onChange={(at) => onChange({ ...subject, at })}
        />
      </div>
      <div className="preview-lists">
        <PreviewList name={after ? "Before" : "Saved row"} list={before} other={after?.data} mark={LEAVES} />
        {after && <PreviewList name="After" list={after} other={before.data} mark={ENTERS} />}
      </div>
      {response && <BlockedPicturesHint items={response.items.map(({ item }) => item)} />}
      {response && <ResponseNotices response={response} />}
    </Card>
  );
}

/** The badge of an item that the other list lacks. */
interface DifferenceMark {
  label: string;
  tone: Tone;
}

const LEAVES: DifferenceMark = { label: "Leaves", tone: "warning" };
const ENTERS: DifferenceMark = { label: "New", tone: "good" };

interface PreviewListProps {
  name: string;
  list: Polled<Preview>;
  other: RecommendResponse | undefined;
  mark: DifferenceMark;
}

function PreviewList({ name, list, other, mark }: PreviewListProps) {
  const otherIds = new Set(other?.items.map(({ id }) => id));
  return (
    <section className="stack tight" aria-label={name}>
      <h3>{name}</h3>
      {list.error ? (
        <PreviewError error={list.error} />
      ) : (
        <Loaded from={list}>
          {({ items, source_item, fallback, missingInput }) => (
            <>
              <SourceItemLine item={source_item} />
              {items.length === 0 && missingInput && <p className="muted">Choose a {missingInput} to see this row.</p>}
              {items.length === 0 && !missingInput && (
                <Notice tone="warning">The list is empty, so visitors see no row.</Notice>
              )}
              <ol className="plain-list stack tight">
                {items.map((ranked) => (
                  <PreviewItem key={ranked.id} ranked={ranked} mark={other && !otherIds.has(ranked.id) ? mark : null} />
                ))}
              </ol>
              {fallback && (
                <p className="muted small">
                  This is the fallback, {LIST_KINDS[fallback.list].label}, because {FALLBACK_REASONS[fallback.reason]}.
                </p>
              )}
            </>
          )}
        </Loaded>
      )}
    </section>
  );
}

function PreviewError({ error }: { error: Error }) {
  // Each new rule is incomplete at first, and the form shows that at the rule.
  const isAboutRule = /^(filter|boost|pins\[|reserve\[|caps\[)/.test(toFieldError(error, "draft.")?.path ?? "");
  if (!isAboutRule) {
    return <ErrorNotice error={error} />;
  }
  return (
    <details className="small">
      <summary>A rule is incomplete or has a mistake.</summary>
      {error.message}
    </details>
  );
}

function PreviewItem({ ranked: { id, item, source }, mark }: { ranked: RecommendedItem; mark: DifferenceMark | null }) {
  const price = item?.attributes?.price;
  return (
    <li className="item-summary">
      <ItemPicture item={item} />
      <div className="small">
        <ItemLink id={id} title={item?.title} />
        <div className="row">
          {price != null && <span className="muted">{typeof price === "number" ? price.toFixed(2) : `${price}`}</span>}
          {source === "pinned" && <Badge tone="accent">Pinned</Badge>}
          {mark && <Badge tone={mark.tone}>{mark.label}</Badge>}
        </div>
      </div>
    </li>
  );
}
