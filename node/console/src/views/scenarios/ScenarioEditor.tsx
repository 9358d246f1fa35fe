// The form beside its preview, and the saving of its changes.

import type { Scenario } from "@docent/client";
import { useEffect, useRef, useState } from "react";
import { client } from "@/api/client";
import { toFieldError } from "@/api/fieldErrors";
import { useIsAllowed } from "@/api/queries";
import { saveScenario } from "@/api/scenarios";
import { useAction } from "@/api/useAction";
import { usePolled } from "@/api/usePolled";
import { ActionDialog, Badge, Button, ErrorNotice, Notice, Permitted, showToast } from "@/ui";
import { reapplyChanges } from "./changes";
import { ConflictNotice } from "./ConflictNotice";
import { Differences } from "./Differences";
import { useDrafts } from "./drafts";
import { FormContext } from "./formContext";
import { PreviewCard, type PreviewSubject, useExampleProduct, usePreview } from "./PreviewCard";
import { listConditionFields, listItemFields } from "./ruleFields";
import { RunningExperimentsNotice } from "./RunningExperimentsNotice";
import { ScenarioForm } from "./ScenarioForm";

/** Stands for a scenario that somebody deleted while it was being edited here. */
const DELETED_SCENARIO: Scenario = { list: "none", revision: 0 };

export function ScenarioEditor({ name, saved = DELETED_SCENARIO }: { name: string; saved: Scenario | undefined }) {
  const canChange = useIsAllowed("change_scenarios");
  const { drafts, setDraft } = useDrafts();
  const hasChanges = drafts.has(name);
  const { base, edited } = drafts.get(name) ?? { base: saved, edited: saved };
  const [chosenSubject, setSubject] = useState<PreviewSubject>({});
  const subject = useExampleProduct([saved, edited], chosenSubject);
  const [isDiscarding, setIsDiscarding] = useState(false);
  const formRef = useRef<HTMLFormElement>(null);
  const before = usePreview(name, saved, subject);
  const after = usePreview(name, edited, subject);
  const { itemFields, conditionFields, problem: suggestionProblem } = useSuggestedFields();
  const save = useAction(() => saveScenario(name, edited, base), { onSuccess: finishSaving });
  const error = toFieldError(save.error, `${name}.`) ?? toFieldError(after.error, "draft.");
  const isOutdated = base.revision !== saved.revision && !save.isRunning;
  const isDeleted = saved === DELETED_SCENARIO;

  useEffect(() => {
    if (save.error) {
      formRef.current?.querySelector('[data-tone="danger"]')?.scrollIntoView({ block: "center" });
    }
  }, [save.error]);

  function change(options: Scenario) {
    save.reset();
    setDraft(name, { base, edited: { ...edited, ...options } });
  }

  function startSaving() {
    // A date that is only partly filled in has no value, and would be saved as no limit.
    if (formRef.current?.reportValidity()) {
      save.run();
    }
  }

  function finishSaving() {
    setDraft(name, undefined);
    showToast(`Saved ${name}. Visitors see the change now.`);
  }

  function keepChanges() {
    save.reset();
    setDraft(name, { base: saved, edited: isDeleted ? edited : reapplyChanges(base, edited, saved) });
  }

  async function discard() {
    save.reset();
    setDraft(name, undefined);
  }

  return (
    <FormContext value={{ itemFields, conditionFields, error }}>
      {canChange && (
        <div className="save-bar card">
          <div className="row spread">
            <span role="status">
              <Badge tone={hasChanges ? "warning" : "good"} hasDot>
                {hasChanges ? "Unsaved changes" : "All changes saved"}
              </Badge>
            </span>
            <div className="row">
              <Button disabled={!hasChanges} onClick={() => setIsDiscarding(true)}>
                Discard
              </Button>
              <Button
                variant="primary"
                disabled={!hasChanges || isOutdated}
                isBusy={save.isRunning}
                onClick={startSaving}
              >
                Save
              </Button>
            </div>
          </div>
          {save.error && !isOutdated && <ErrorNotice error={save.error} />}
          {isOutdated && (
            <ConflictNotice base={base} saved={isDeleted ? undefined : saved} onKeepChanges={keepChanges} />
          )}
        </div>
      )}
      {canChange && <RunningExperimentsNotice scenarioName={name} />}
      {canChange && suggestionProblem && <Notice tone="neutral">{suggestionProblem}</Notice>}
      <div className="scenario-editor">
        {/* Enter in a field must not publish a change. */}
        <form ref={formRef} onSubmit={(event) => event.preventDefault()}>
          <fieldset className="stack" disabled={!canChange || save.isRunning}>
            <ScenarioForm scenario={edited} onChange={change} />
          </fieldset>
        </form>
        <div className="scenario-preview">
          <Permitted operation="preview_recommendations" roles="catalog, train or operate">
            <PreviewCard
              subject={subject}
              before={before}
              after={hasChanges ? after : undefined}
              onChange={setSubject}
            />
          </Permitted>
        </div>
      </div>
      {isDiscarding && (
        <ActionDialog
          title="Discard these changes?"
          confirmLabel="Discard changes"
          isDangerous
          onConfirm={discard}
          onClose={() => setIsDiscarding(false)}
        >
          <Differences before={base} after={edited} />
        </ActionDialog>
      )}
    </FormContext>
  );
}

/** Reads the fields that the form suggests. `problem` says why the catalog's attributes are missing. */
function useSuggestedFields() {
  const canSample = useIsAllowed("list_items");
  // Each call reads up to 1,000 items.
  const sample = usePolled(["item-fields"], (signal) => client.items.fields({ signal }), {
    isReadOnce: true,
    isEnabled: canSample,
  });
  const schema = usePolled(["schema"], (signal) => client.schema.get({ signal }), { intervalMs: false });
  const itemFields = listItemFields(sample.data);
  const reason = canSample ? sample.error?.message : "that needs the role catalog";
  return {
    itemFields,
    conditionFields: listConditionFields(itemFields, schema.data?.user_attributes),
    problem: reason && `Attributes and values are not suggested: ${reason}. “Edit as text” can still name them.`,
  };
}
