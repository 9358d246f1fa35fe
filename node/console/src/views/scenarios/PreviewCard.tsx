// The row before and after the unsaved changes, for a product, a user and a date.

import type { RecommendedItem, RecommendResponse, Scenario } from "@docent/client";
import { useMemo } from "react";
import { client } from "@/api/client";
import { describeMistake, toFieldError } from "@/api/fieldErrors";
import { useIsAllowed } from "@/api/queries";
import { type Polled, usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { SourceItemLine } from "@/catalog/SourceItemLine";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { formatPrice } from "@/lib/format";
import { useDebounced } from "@/lib/useDebounced";
import { FallbackLine } from "@/lists/FallbackLine";
import { ForTagCheckbox } from "@/lists/ForTagCheckbox";
import { buildListQuery, findMissingInput, type ListSource, type PageView } from "@/lists/listQuery";
import { Badge, Card, ErrorNotice, Loaded, Notice, type Tone } from "@/ui";
import { ResponseNotices } from "@/views/playground/ResponseNotices";
import { ItemField, SuggestingField, TimeField } from "./inputs";

export interface PreviewSubject extends PageView, Pick<ListSource, "isForTag"> {}

interface Preview extends RecommendResponse {
  /** What the kind of list needs and the viewer has not chosen. A visitor's page would send it. */
  missingInput?: "product" | "user";
}

/** Puts a row that needs a product on the best seller's page, until the viewer chooses another product or none. */
export function useExampleProduct(versions: Scenario[], chosen: PreviewSubject): PreviewSubject {
  const needsProduct = versions.some((scenario) => findMissingInput(scenario, {}) === "product");
  const bestSellers = usePolled(
    ["example-product"],
    (signal) => client.preview({ request: { list: "popular", n: 1 } }, { signal }),
    { isReadOnce: true, isEnabled: useIsAllowed("preview_recommendations") && needsProduct },
  );
  const exampleId = needsProduct ? bestSellers.data?.items[0]?.id : undefined;
  return useMemo(() => ({ itemId: exampleId, ...chosen }), [exampleId, chosen]);
}

/** Fetches a scenario's list once the typing has paused. The objects must keep their identity between renders. */
export function usePreview(scenarioName: string, scenario: Scenario, subject: PreviewSubject): Polled<Preview> {
  const rules = useDebounced(scenario);
  const view = useDebounced(subject);
  const query = buildListQuery({ scenarioName, rules, isForTag: view.isForTag }, view);

  async function fetchPreview(signal: AbortSignal): Promise<Preview> {
    return { ...(await client.preview(query, { signal })), missingInput: findMissingInput(rules, view) };
  }

  const preview = usePolled(["scenario-preview", query], fetchPreview, {
    intervalMs: false,
    isEnabled: useIsAllowed("preview_recommendations"),
    keepsPreviousData: true,
  });
  // An error about earlier rules could appear at the wrong one.
  return rules === scenario ? preview : { ...preview, error: undefined };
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
        itemId={subject.itemId ?? ""}
        onChange={(id) => onChange({ ...subject, itemId: id })}
      />
      <div className="field-pairs">
        <SuggestingField
          label="For the user"
          placeholder="A new visitor"
          hint={canNameUsers ? undefined : "This needs the role train or operate."}
          disabled={!canNameUsers}
          suggestions={exampleUsers.map(({ user_id }) => String(user_id))}
          value={subject.userId ?? ""}
          onChange={(id) => onChange({ ...subject, userId: id })}
        />
        <TimeField
          label="On another date"
          path="at"
          value={subject.at}
          onChange={(at) => onChange({ ...subject, at })}
        />
      </div>
      <ForTagCheckbox
        isChecked={subject.isForTag ?? false}
        onChange={(isForTag) => onChange({ ...subject, isForTag })}
      />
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
              <FallbackLine fallback={fallback} />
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
      {describeMistake(error)}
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
          {price != null && <span className="muted">{formatPrice(price)}</span>}
          {source === "pinned" && <Badge tone="accent">Pinned</Badge>}
          {mark && <Badge tone={mark.tone}>{mark.label}</Badge>}
        </div>
      </div>
    </li>
  );
}
