// The Scenarios view: the list of scenarios, or one of them.

import "./scenarios.css";
import type { ListKind, Scenario } from "@docent/client";
import { GalleryHorizontal, Plus } from "lucide-react";
import { useState } from "react";
import { useScenarioListing, useScenarios } from "@/api/choices";
import { useIsAllowed } from "@/api/queries";
import { saveScenario } from "@/api/scenarios";
import { NAME_RULES } from "@/lib/names";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { HISTORY_KINDS, LIST_KINDS } from "@/lib/listKinds";
import {
  ActionDialog,
  Age,
  Badge,
  Button,
  Card,
  type Column,
  EmptyState,
  Loaded,
  Notice,
  Page,
  Permitted,
  SelectField,
  Table,
  TextField,
} from "@/ui";
import { useDrafts } from "./drafts";
import { FeesCard } from "./FeesCard";
import { ListQuality } from "./ListQuality";
import { ScenarioPage } from "./ScenarioPage";
import { KIND_CHOICES, summarizeRules } from "./wording";

export default function ScenariosView() {
  const [, name] = useRoute().segments;
  const listing = useScenarioListing();
  const scenarios = new Map(Object.entries(listing.data?.scenarios ?? {}));
  const canChange = useIsAllowed("change_scenarios");
  const [isCreating, setIsCreating] = useState(false);
  if (name !== undefined && listing.data !== undefined) {
    return <ScenarioPage key={name} name={name} saved={scenarios.get(name)} />;
  }
  return (
    <Page
      title="Scenarios"
      description="A scenario is one row on your pages: its kind of list, and the rules that steer it."
      actions={
        canChange && (
          <Button variant="primary" icon={Plus} onClick={() => setIsCreating(true)}>
            New scenario
          </Button>
        )
      }
    >
      <Permitted operation="list_scenarios" roles="catalog or operate">
        {!canChange && <Notice tone="neutral">Creating a scenario needs the role catalog or operate.</Notice>}
        <Card title="Your rows" actions={<Age of={listing} />} isFlush>
          <Loaded from={listing}>{() => <ScenarioTable scenarios={scenarios} />}</Loaded>
        </Card>
        <FeesCard />
      </Permitted>
      {isCreating && <NewScenarioDialog onClose={() => setIsCreating(false)} />}
    </Page>
  );
}

interface ScenarioRow extends Scenario {
  name: string;
  hasChanges: boolean;
}

const COLUMNS: Column<ScenarioRow>[] = [
  {
    header: "Name",
    cell: ({ name, hasChanges }) => (
      <div className="row">
        <a href={hrefTo(["scenarios", name])}>{name}</a>
        {hasChanges && <Badge tone="warning">Unsaved changes</Badge>}
      </div>
    ),
  },
  { header: "Kind of list", cell: ({ list }) => (list ? LIST_KINDS[list].label : "As requested") },
  { header: "Fallback", isSecondary: true, cell: ({ fallback }) => (fallback ? LIST_KINDS[fallback].label : "None") },
  { header: "Rules", isSecondary: true, cell: summarizeRules },
  { header: "Quality", isSecondary: true, cell: ({ list }) => <ListQuality kind={list ?? "recommendations"} /> },
];

function ScenarioTable({ scenarios }: { scenarios: Map<string, Scenario> }) {
  const { drafts } = useDrafts();
  // A draft stays within reach even if somebody has deleted its scenario.
  const names = new Set([...scenarios.keys(), ...drafts.keys()]);
  return (
    <Table<ScenarioRow>
      label="Scenarios"
      columns={COLUMNS}
      rows={Array.from(names, (name) => ({ ...scenarios.get(name), name, hasChanges: drafts.has(name) }))}
      rowKey={({ name }) => name}
      empty={
        <EmptyState icon={GalleryHorizontal} title="No scenarios yet">
          Make one for each place that is to show products, such as the home page or the cart.
        </EmptyState>
      }
    />
  );
}

function NewScenarioDialog({ onClose }: { onClose(): void }) {
  const [name, setName] = useState("");
  const [list, setList] = useState<ListKind>("recommendations");
  const isTaken = useScenarios().has(name);

  async function create(): Promise<string> {
    // Best sellers under the heading "Buy again" would mislead.
    const hasFallback = !["popular", "latest", "none", ...HISTORY_KINDS].includes(list);
    await saveScenario(name, { list, fallback: hasFallback ? "popular" : undefined }, undefined);
    navigate(hrefTo(["scenarios", name]));
    return `Created ${name}.`;
  }

  return (
    <ActionDialog
      title="New scenario"
      confirmLabel="Create scenario"
      isConfirmDisabled={isTaken}
      onConfirm={create}
      onClose={onClose}
    >
      <TextField
        label="Name"
        placeholder="Such as product-page"
        hint="Visitors do not see it, and it cannot be changed later."
        error={isTaken ? "Another scenario has this name." : undefined}
        {...NAME_RULES}
        value={name}
        onChange={(text) => setName(text.toLowerCase().replaceAll(" ", "-"))}
      />
      <SelectField<ListKind>
        label="Kind of list"
        hint={LIST_KINDS[list].hint}
        choices={KIND_CHOICES}
        value={list}
        onChange={setList}
      />
    </ActionDialog>
  );
}
