// Chooses the collection that the console shows. It is absent while the cluster has only the default one.

import { hrefToCollection, NAMED_COLLECTION } from "@/api/collection";
import { useCaller, useCollections } from "@/api/queries";
import { hrefTo } from "@/lib/route";
import { SelectField } from "@/ui";

/** `segment` is that of the current view, which stays open. Its details, such as an item's id, do not. */
export function CollectionSwitch({ segment }: { segment: string }) {
  const ownCollection = useCaller().data?.collection;
  const active = useCollections().data?.filter(({ state }) => state !== "dropped") ?? [];
  if (ownCollection != null) {
    return (
      <p className="collection-switch truncate" title={ownCollection}>
        <span className="muted">Collection</span> <strong>{ownCollection}</strong>
      </p>
    );
  }
  if (active.length <= 1 && NAMED_COLLECTION === undefined) {
    return null;
  }
  return (
    <div className="collection-switch">
      <SelectField
        label="Collection"
        value={NAMED_COLLECTION ?? ""}
        choices={[
          { value: "", label: "Cluster and default" },
          ...active.map(({ name }) => ({ value: name, label: name })),
        ]}
        onChange={(name) => location.assign(hrefToCollection(name || undefined, hrefTo([segment])))}
      />
    </div>
  );
}
