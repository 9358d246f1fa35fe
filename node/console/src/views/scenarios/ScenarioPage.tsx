// One scenario: its editor, its history and its snippet. A deleted scenario keeps its page, so that it can be restored.

import type { PastScenario, Scenario } from "@docent/client";
import { ListX, Undo2 } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { errorStatus } from "@/api/errors";
import { useIsAllowed } from "@/api/queries";
import { saveScenario } from "@/api/scenarios";
import { type Polled, usePolled } from "@/api/usePolled";
import { formatTime } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { ActionDialog, Button, Card, EmptyState, Loaded, Notice, Page } from "@/ui";
import { Differences } from "./Differences";
import { useDrafts } from "./drafts";
import { FeesCard } from "./FeesCard";
import { ListQuality } from "./ListQuality";
import { ScenarioEditor } from "./ScenarioEditor";
import { SnippetDialog } from "./SnippetDialog";

interface ScenarioProps {
  name: string;
  /** Undefined if there is no such scenario. */
  saved: Scenario | undefined;
}

export function ScenarioPage({ name, saved }: ScenarioProps) {
  const canChange = useIsAllowed("change_scenarios");
  const hasChanges = useDrafts().drafts.has(name);
  const [dialog, setDialog] = useState<"snippet" | "delete">();
  const [restored, setRestored] = useState<Scenario>();
  const history = usePolled(["scenario-history", name, saved?.revision], (signal) => fetchHistory(name, signal), {
    isReadOnce: true,
    isEnabled: useIsAllowed("get_scenario"),
  });
  const previous = history.data?.[0]?.scenario;

  const actions = (
    <>
      {canChange && (
        <Button icon={Undo2} disabled={previous === undefined} onClick={() => setRestored(previous)}>
          {saved ? "Undo last save" : "Undo deletion"}
        </Button>
      )}
      {saved && canChange && <Button onClick={() => setDialog("delete")}>Delete</Button>}
      {saved && <Button onClick={() => setDialog("snippet")}>Put on a page</Button>}
    </>
  );
  return (
    <Page title={name} parent={{ label: "Scenarios", href: hrefTo(["scenarios"]) }} actions={actions}>
      {!canChange && <Notice tone="neutral">Changing a scenario needs the role catalog or operate.</Notice>}
      {saved || hasChanges ? (
        <ScenarioEditor name={name} saved={saved} />
      ) : (
        <Card>
          <EmptyState icon={ListX} title={previous ? "This scenario was deleted" : "There is no such scenario"} />
        </Card>
      )}
      {saved && (
        <Card title="Quality" description="How well such lists predicted held-out events, from 0 to 1, without rules.">
          <ListQuality kind={saved.list} />
        </Card>
      )}
      <div className="columns">
        <HistoryCard history={history} saved={saved} onRestore={canChange ? setRestored : undefined} />
        {saved && <FeesCard />}
      </div>
      {dialog === "snippet" && <SnippetDialog name={name} onClose={() => setDialog(undefined)} />}
      {dialog === "delete" && <DeleteDialog name={name} saved={saved} onClose={() => setDialog(undefined)} />}
      {restored && <RestoreDialog name={name} saved={saved} past={restored} onClose={() => setRestored(undefined)} />}
    </Page>
  );
}

async function fetchHistory(name: string, signal: AbortSignal): Promise<PastScenario[]> {
  try {
    return (await client.scenarios.history(name, { signal })).revisions;
  } catch (error) {
    if (errorStatus(error as Error) === 404) {
      return [];
    }
    throw error;
  }
}

interface HistoryCardProps {
  history: Polled<PastScenario[]>;
  saved: Scenario | undefined;
  onRestore?(past: Scenario): void;
}

function HistoryCard({ history, saved, onRestore }: HistoryCardProps) {
  if (!useIsAllowed("get_scenario")) {
    return <Card title="History">Reading the history and undoing a change need the role catalog or operate.</Card>;
  }
  return (
    <Card title="History" description="Up to ten changes, newest first.">
      {history.data?.length === 0 && <p className="muted">There is no earlier version.</p>}
      <Loaded from={history}>
        {(revisions) =>
          revisions.map(({ scenario, replaced_ms }, index) => (
            <div key={index} className="scenario-rule">
              <div className="row spread">
                <h3>{formatTime(replaced_ms)}</h3>
                {onRestore && (
                  <Button isSmall onClick={() => onRestore(scenario)}>
                    Go back to before this
                  </Button>
                )}
              </div>
              <Differences before={scenario} after={revisions[index - 1]?.scenario ?? saved ?? {}} />
            </div>
          ))
        }
      </Loaded>
    </Card>
  );
}

function RestoreDialog({ name, saved, past, onClose }: ScenarioProps & { past: Scenario; onClose(): void }) {
  const { drafts, setDraft } = useDrafts();
  // A change that arrives while the dialog is open must cause a conflict.
  const [replaced] = useState(saved);

  async function restore(): Promise<string> {
    await saveScenario(name, past, replaced);
    setDraft(name, undefined);
    return `Restored the earlier version of ${name}.`;
  }

  return (
    <ActionDialog title="Restore the earlier version?" confirmLabel="Restore" onConfirm={restore} onClose={onClose}>
      <Differences before={replaced ?? {}} after={past} />
      <p>Visitors see this at once.</p>
      {drafts.has(name) && <Notice tone="warning">Your unsaved changes will be discarded.</Notice>}
    </ActionDialog>
  );
}

function DeleteDialog({ name, saved, onClose }: ScenarioProps & { onClose(): void }) {
  const { drafts, setDraft } = useDrafts();
  const [ifRevision] = useState(saved?.revision ?? 0);

  async function remove(): Promise<string> {
    await client.scenarios.delete(name, { ifRevision });
    setDraft(name, undefined);
    return `Deleted ${name}.`;
  }

  return (
    <ActionDialog title={`Delete ${name}?`} confirmLabel="Delete" isDangerous onConfirm={remove} onClose={onClose}>
      <p>Its row vanishes from your pages, and requests that name it fail.</p>
      <p>You can undo that here, or later in the history of a new scenario with the same name.</p>
      {drafts.has(name) && <Notice tone="warning">Your unsaved changes will be discarded.</Notice>}
    </ActionDialog>
  );
}
