// The items of a list with their reasons, each marked by how it differs from the other list.

import type { ItemSource, RecommendedItem } from "@docent/client";
import { ArrowDown, ArrowUp } from "lucide-react";
import { ItemLink } from "@/catalog/ItemLink";
import type { PickedItem } from "@/catalog/ItemPicker";
import { ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { formatCompact, formatPercent, pluralize } from "@/lib/format";

/** For callers whose role does not allow reasons. */
const SOURCE_DESCRIPTIONS: Record<ItemSource, string> = {
  model: "Ranked by the model",
  popular: "Popular",
  similar: "Similar to the item",
  bought_together: "Bought together",
  history: "From the user’s history",
  latest: "Newest first",
  pinned: "Pinned by a rule",
  explored: "Drawn for exploration",
  trial: "Shown as a trial",
  search: "Matches the search",
};

interface RankedItemsProps {
  listName: string;
  items: RecommendedItem[];
  otherListName?: string;
  /** Undefined while there is no other list to compare with. */
  otherItems?: RecommendedItem[];
  onWhyNot?(item: PickedItem): void;
}

export function RankedItems({ listName, items, otherListName = "", otherItems, onWhyNot }: RankedItemsProps) {
  // Both lists have pictures or neither has, so that their rows line up.
  const hasPictures = [...items, ...(otherItems ?? [])].some(({ item }) => findPictureUrl(item));
  return (
    <ol className="plain-list ranked-items" aria-label={`Items of ${listName}`}>
      {items.map((ranked, index) => {
        const otherIndex = otherItems === undefined ? index : otherItems.findIndex(({ id }) => id === ranked.id);
        const isOnlyHere = otherIndex === -1;
        const categories = ranked.item?.categories?.join(", ");
        return (
          <li key={ranked.id} data-only-here={isOnlyHere}>
            <span className="rank">{index + 1}</span>
            {hasPictures && <ItemPicture item={ranked.item} />}
            <div className="ranked-text">
              <div className="ranked-title">
                <ItemLink id={ranked.id} title={ranked.item?.title} />
                {categories && <span className="muted small truncate">{categories}</span>}
              </div>
              <p className="muted small">{describeReason(ranked)}</p>
            </div>
            {isOnlyHere ? (
              <OnlyHereMark
                otherListName={otherListName}
                onWhyNot={onWhyNot && (() => onWhyNot({ id: ranked.id, title: ranked.item?.title }))}
              />
            ) : (
              <RankChange placesHigher={otherIndex - index} otherListName={otherListName} />
            )}
          </li>
        );
      })}
    </ol>
  );
}

export function describeReason(item: RecommendedItem): string {
  const reason = item.main_reason?.text ?? SOURCE_DESCRIPTIONS[item.source];
  const progress = item.progress == null ? "" : `, ${formatPercent(item.progress, 0)} done`;
  const factor = item.formula_factor == null ? "" : ` (formula ×${formatCompact(item.formula_factor)})`;
  return reason + progress + factor;
}

function OnlyHereMark({ otherListName, onWhyNot }: { otherListName: string; onWhyNot?(): void }) {
  return (
    <div className="only-here">
      <strong>Only here</strong>
      {onWhyNot && (
        <button type="button" onClick={onWhyNot}>
          Why not in {otherListName}?
        </button>
      )}
    </div>
  );
}

function RankChange({ placesHigher, otherListName }: { placesHigher: number; otherListName: string }) {
  if (placesHigher === 0) {
    return null;
  }
  const places = Math.abs(placesHigher);
  const label = `${pluralize(places, "place")} ${placesHigher > 0 ? "higher" : "lower"} than in ${otherListName}`;
  return (
    <span className="rank-change" role="img" aria-label={label} title={label}>
      {placesHigher > 0 ? <ArrowUp /> : <ArrowDown />}
      {places}
    </span>
  );
}
