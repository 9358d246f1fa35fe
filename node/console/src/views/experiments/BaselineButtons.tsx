// Makes the scenario for an arm with best sellers or without a row. It is saved at once, because the plan reads it.

import type { Scenario } from "@docent/client";
import { useScenarios } from "@/api/choices";
import { useIsAllowed } from "@/api/queries";
import { saveScenario } from "@/api/scenarios";
import { useAction } from "@/api/useAction";
import { Button, ErrorNotice } from "@/ui";
import { findChangedOptions } from "@/views/scenarios/changes";

/** Leaves room for the suffixes within the 64 characters of a name. */
const MAX_PREFIX_LENGTH = 45;

type BaselineName = "best-sellers" | "no-row";

interface BaselineButtonsProps {
  /** The scenario to which the experiment is limited, or an empty string. */
  testedName: string;
  onCreated(arm: { name: string; scenario: string }): void;
}

export function BaselineButtons({ testedName, onCreated }: BaselineButtonsProps) {
  const scenarios = useScenarios();
  const canCreate = useIsAllowed("change_scenarios");
  const create = useAction(createBaseline, { onSuccess: onCreated });
  const isDisabled = !canCreate || testedName === "" || create.isRunning;

  async function createBaseline(name: BaselineName) {
    const tested: Scenario = scenarios.get(testedName) ?? {};
    const { n, filter, filters, store, exclude_own } = tested;
    const baseline: Scenario =
      name === "no-row" ? { list: "none" } : { list: "popular", n, filter, filters, store, exclude_own };
    const stem = `${testedName.slice(0, MAX_PREFIX_LENGTH)}-${name}`;
    let scenario = stem;
    for (let number = 2; findChangedOptions(scenarios.get(scenario) ?? baseline, baseline).length > 0; number++) {
      scenario = `${stem}-${number}`;
    }
    await saveScenario(scenario, baseline, scenarios.get(scenario));
    return { name, scenario };
  }

  let hint = "This saves a scenario for the control. Best sellers keep the row’s length and filters.";
  if (!canCreate) {
    hint = "This saves a scenario, which needs the role catalog or operate.";
  } else if (testedName === "") {
    hint = "First choose a row under “Who takes part”.";
  }
  return (
    <div className="stack tight">
      <div className="row">
        <Button isSmall disabled={isDisabled} onClick={() => create.run("best-sellers")}>
          Compare with best sellers
        </Button>
        <Button isSmall disabled={isDisabled} onClick={() => create.run("no-row")}>
          Compare with no row
        </Button>
      </div>
      <p className="muted small">{hint}</p>
      {create.error && <ErrorNotice error={create.error} />}
    </div>
  );
}
