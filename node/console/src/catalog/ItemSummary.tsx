// Shows an item of which only the id is known. It stays an id if the viewer may not read items.

import { errorStatus } from "@/api/errors";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { Badge } from "@/ui";
import { ItemLink } from "./ItemLink";
import { ItemPicture } from "./ItemPicture";
import { fetchItem } from "./useItem";

function useItem(id: string) {
  return usePolled(["item-summary", id], (signal) => fetchItem(id, signal), {
    isReadOnce: true,
    isEnabled: useIsAllowed("get_item"),
  });
}

export function ItemTitle({ id }: { id: string }) {
  return <bdi>{useItem(id).data?.title || id}</bdi>;
}

export function ItemSummary({ id }: { id: string }) {
  const { data: item, error } = useItem(id);
  return (
    <div className="item-summary">
      <ItemPicture item={item} />
      <div>
        <ItemLink id={id} title={item?.title} />
        {errorStatus(error) === 404 && <Badge tone="warning">Not in the catalog</Badge>}
      </div>
    </div>
  );
}
