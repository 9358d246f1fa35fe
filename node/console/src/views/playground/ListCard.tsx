// One side of the playground: its settings, its list, and what can be done with them.

import type { RecommendResponse } from "@docent/client";
import { CircleHelp, ListX, MousePointerClick, RefreshCw, Save, Terminal, TriangleAlert } from "lucide-react";
import { type ReactNode, useState } from "react";
import { useIsAllowed } from "@/api/queries";
import type { PickedItem } from "@/catalog/ItemPicker";
import { SourceItemLine } from "@/catalog/SourceItemLine";
import { formatMillis, pluralize } from "@/lib/format";
import { FallbackLine } from "@/lists/FallbackLine";
import { Age, Button, EmptyState, ErrorState, IconButton, LoadingState } from "@/ui";
import { CurlDialog } from "./CurlDialog";
import type { ListSettings } from "./listRequest";
import { RankedItems } from "./RankedItems";
import { ResponseNotices } from "./ResponseNotices";
import { isShownInForm, RulesForm } from "./RulesForm";
import { SaveScenarioDialog } from "./SaveScenarioDialog";
import type { PreviewedList } from "./usePreviewedList";

interface ListResultProps {
  list: PreviewedList;
  otherList?: PreviewedList;
  /** Asks why an item is missing. Without an item, the viewer chooses one. */
  onWhyNot(item?: PickedItem): void;
}

interface ListCardProps extends ListResultProps {
  settings: ListSettings;
  /** The button that starts or ends a comparison. */
  action: ReactNode;
  onChange(settings: ListSettings): void;
}

export function ListCard({ list, otherList, settings, action, onChange, onWhyNot }: ListCardProps) {
  const [openDialog, setOpenDialog] = useState<"save" | "curl">();
  const closeDialog = () => setOpenDialog(undefined);
  const canSave = useIsAllowed("change_scenarios");
  return (
    <section className="card list-card" aria-label={list.name}>
      <header className="card-header">
        <h2>{list.name}</h2>
        <div className="row">
          <Button isSmall icon={Terminal} disabled={list.query === undefined} onClick={() => setOpenDialog("curl")}>
            Copy as curl
          </Button>
          {canSave && (
            <Button isSmall icon={Save} onClick={() => setOpenDialog("save")}>
              Save as scenario
            </Button>
          )}
          {action}
        </div>
      </header>
      <RulesForm list={list} settings={settings} onChange={onChange} />
      <div className="list-result" aria-busy={list.response.isFetching}>
        <ListResult list={list} otherList={otherList} onWhyNot={onWhyNot} />
      </div>
      {openDialog === "save" && <SaveScenarioDialog settings={settings} onChange={onChange} onClose={closeDialog} />}
      {openDialog === "curl" && list.query && <CurlDialog query={list.query} onClose={closeDialog} />}
    </section>
  );
}

function ListResult({ list, otherList, onWhyNot }: ListResultProps) {
  const { data: response, error } = list.response;
  const canExplain = useIsAllowed("explain");
  if (list.query === undefined) {
    return <MissingSubject />;
  }
  if (error !== undefined && isShownInForm(error)) {
    return <EmptyState icon={TriangleAlert} title="Correct the marked field to see this list" />;
  }
  if (error !== undefined) {
    return <ErrorState error={error} onRetry={list.response.refresh} />;
  }
  if (response === undefined) {
    return <LoadingState />;
  }

  const otherItems = otherList?.response.error ? undefined : otherList?.response.data?.items;
  return (
    <>
      <div className="list-summary">
        <span className="muted small">{describeResponse(response)}</span>
        <div className="row">
          <Age of={list.response} />
          <IconButton icon={RefreshCw} label={`Refresh ${list.name}`} onClick={list.response.refresh} />
          {canExplain && (
            <Button isSmall icon={CircleHelp} onClick={() => onWhyNot()}>
              Why not…
            </Button>
          )}
        </div>
      </div>
      <div className="list-origin">
        <SourceItemLine item={response.source_item} />
        <FallbackLine fallback={response.fallback} />
      </div>
      {response.items.length === 0 ? (
        <NoItems />
      ) : (
        <RankedItems
          listName={list.name}
          items={response.items}
          otherListName={otherList?.name}
          otherItems={otherItems}
          onWhyNot={canExplain ? onWhyNot : undefined}
        />
      )}
      <ResponseNotices response={response} />
    </>
  );
}

export function MissingSubject() {
  return (
    <EmptyState icon={MousePointerClick} title="Choose whom or what to recommend for">
      Enter a user or an item above. Once the cluster has data, examples are offered there.
    </EmptyState>
  );
}

export function NoItems() {
  return (
    <EmptyState icon={ListX} title="This list is empty">
      The stored events give no item for this kind of list, or none passes its rules.
    </EmptyState>
  );
}

function describeResponse({ model, items, took_ms }: RecommendResponse): string {
  const source = model.version === 0 ? "No model" : `Version ${model.version}`;
  return `${source} · ${pluralize(items.length, "item")} · ${formatMillis(took_ms)}`;
}
