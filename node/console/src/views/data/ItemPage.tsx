// One item: its metadata, and whether it may be recommended.

import type { Item } from "@docent/client";
import { SlidersHorizontal } from "lucide-react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { formatCount } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, Badge, Card, Facts, LinkButton, Loaded, Page } from "@/ui";
import { AttributesCard } from "./AttributesCard";
import { ItemStatusBadge, TakeDownButton } from "./ItemStatus";
import { formatTimestamp } from "./values";

export function ItemPage({ id }: { id: string }) {
  const polledItem = usePolled(["item", id], (signal) => client.items.get(id, { signal }));
  const item = polledItem.data;
  const actions = item && (
    <>
      <Age of={polledItem} />
      <LinkButton icon={SlidersHorizontal} href={hrefTo(["playground"], { item: id, title: item.title ?? undefined })}>
        Similar items
      </LinkButton>
      <TakeDownButton item={item} />
    </>
  );
  return (
    <Page
      title={item?.title || `Item ${id}`}
      badge={item && <ItemStatusBadge item={item} />}
      parent={{ label: "Items", href: hrefTo(["data", "items"]) }}
      actions={actions}
    >
      <Loaded from={polledItem}>{(item) => <ItemDetails item={item} />}</Loaded>
    </Page>
  );
}

function ItemDetails({ item }: { item: Item }) {
  const facts = [
    { label: "Id", value: <code>{item.item_id}</code> },
    { label: "Events", value: item.events == null ? undefined : formatCount(item.events) },
    { label: "Published", value: formatTimestamp(item.published) },
    { label: "Available from", value: formatTimestamp(item.available_from) },
    { label: "Expires", value: formatTimestamp(item.expires_at) },
  ];
  return (
    <>
      <Card title="Details">
        <div className="item-details">
          {findPictureUrl(item) && <ItemPicture item={item} isLarge />}
          <div className="stack">
            <Facts facts={facts} />
            <Categories names={item.categories} />
            {item.description && <p className="item-description">{item.description}</p>}
          </div>
        </div>
        <BlockedPicturesHint items={[item]} />
      </Card>
      <AttributesCard attributes={item.attributes} />
    </>
  );
}

function Categories({ names = [] }: { names: string[] | undefined }) {
  if (names.length === 0) {
    return null;
  }
  return (
    <ul className="plain-list row" aria-label="Categories">
      {names.map((name) => (
        <li key={name}>
          <Badge>{name}</Badge>
        </li>
      ))}
    </ul>
  );
}
