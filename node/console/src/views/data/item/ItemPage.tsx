// One item: its metadata, whether it may be recommended, and the changes of both.

import type { Item } from "@docent/client";
import { Pencil, SearchX, SlidersHorizontal } from "lucide-react";
import { useState } from "react";
import { errorStatus } from "@/api/errors";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { fetchItem } from "@/catalog/useItem";
import { formatCount } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, Badge, Button, Card, EmptyState, Facts, LinkButton, Loaded, Page, Permitted } from "@/ui";
import { AttributesCard } from "../AttributesCard";
import { formatTimestamp } from "../values";
import { EditItemDialog } from "./EditItemDialog";
import { ItemStatusBadge, TakeDownButton } from "./ItemStatus";

export function ItemPage({ id }: { id: string }) {
  const [editedItem, setEditedItem] = useState<Item>();
  const polledItem = usePolled(["item", id], (signal) => fetchItem(id, signal), {
    isEnabled: useIsAllowed("get_item"),
  });
  const canEdit = useIsAllowed("change_items");
  const canTakeDown = useIsAllowed("take_down_item");
  const canPreview = useIsAllowed("preview_user_or_version");
  const item = polledItem.data;
  const actions = item && (
    <>
      <Age of={polledItem} />
      {canPreview && (
        <LinkButton
          icon={SlidersHorizontal}
          href={hrefTo(["playground"], { item: id, title: item.title ?? undefined })}
        >
          Similar items
        </LinkButton>
      )}
      {canEdit && (
        <Button icon={Pencil} onClick={() => setEditedItem(item)}>
          Edit
        </Button>
      )}
      {canTakeDown && <TakeDownButton item={item} />}
    </>
  );
  return (
    <Page
      title={item?.title || `Item ${id}`}
      badge={item && <ItemStatusBadge item={item} />}
      parent={{ label: "Items", href: hrefTo(["data", "items"]) }}
      actions={actions}
    >
      <Permitted operation="get_item" roles="catalog">
        {errorStatus(polledItem.error) === 404 ? (
          <Card>
            <EmptyState icon={SearchX} title="There is no such item">
              It was deleted, or the catalog has never had this id.
            </EmptyState>
          </Card>
        ) : (
          <Loaded from={polledItem}>{(item) => <ItemDetails item={item} />}</Loaded>
        )}
      </Permitted>
      {editedItem && <EditItemDialog item={editedItem} onClose={() => setEditedItem(undefined)} />}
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
