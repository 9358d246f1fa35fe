// Chooses the collection that the console shows. It is absent while the cluster has only the default one.

import { hrefToCollection, NAMED_COLLECTION } from "@/api/collection";
import { useCaller, useCollections, useIsAllowed } from "@/api/queries";
import { hrefTo } from "@/lib/route";
import { SelectField } from "@/ui";

/** `segment` is that of the current view, which stays open. Its details, such as an item's id, do not. */
export function CollectionSwitch({ segment }: { segment: string }) {
  const { collection: ownCollection, person } = useCaller().data ?? {};
  const canSeeCluster = useIsAllowed("list_collections");
  const active = useCollections().data?.filter(({ state }) => state !== "dropped") ?? [];
  const names = canSeeCluster ? active.map(({ name }) => name) : (person?.collections ?? []);
  if (ownCollection != null && names.length <= 1) {
    return (
      <p className="collection-switch truncate" title={ownCollection}>
        <span className="muted">Collection</span> <strong>{ownCollection}</strong>
      </p>
    );
  }
  if (names.length <= 1 && NAMED_COLLECTION === undefined) {
    return null;
  }
  return (
    <div className="collection-switch">
      <SelectField
        label="Collection"
        value={NAMED_COLLECTION ?? ""}
        choices={[
          ...(canSeeCluster ? [{ value: "", label: "Cluster and default" }] : []),
          ...names.map((name) => ({ value: name, label: name })),
        ]}
        onChange={(name) => location.assign(hrefToCollection(name || undefined, hrefTo([segment])))}
      />
    </div>
  );
}
