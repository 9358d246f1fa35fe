// Two model versions side by side: their metrics, and the settings in which they differ.

import type { Model } from "@docent/client";
import { GitCompareArrows } from "lucide-react";
import { useModels } from "@/api/queries";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Age, Card, EmptyState, Loaded, Notice, SelectField } from "@/ui";
import { mayHaveSeenHoldout } from "../origin";
import { MetricComparison, SettingComparison } from "./ComparisonTables";

export function CompareTab() {
  const models = useModels();
  const { params } = useRoute();
  const versions = models.data ?? [];

  function findVersion(parameter: string): Model | undefined {
    return versions.find((model) => String(model.version) === params.get(parameter));
  }

  const reference = findVersion("with") ?? versions.find((model) => model.state === "live") ?? versions.at(-1);
  const candidate = findVersion("version") ?? versions.find((model) => model !== reference);
  if (reference === undefined || candidate === undefined) {
    return (
      <Card>
        <Loaded from={models}>
          {() => (
            <EmptyState icon={GitCompareArrows} title="A comparison needs two versions">
              Train another model, for example with a different algorithm.
            </EmptyState>
          )}
        </Loaded>
      </Card>
    );
  }

  const choices = versions.map(({ version, state, settings }) => ({
    value: String(version),
    label: `Version ${version} (${settings.algorithm}, ${state})`,
  }));
  return (
    <>
      <div className="row version-pickers">
        <SelectField
          label="Compare"
          value={String(candidate.version)}
          choices={choices}
          onChange={(version) => showComparison(version, reference.version)}
        />
        <SelectField
          label="With"
          value={String(reference.version)}
          choices={choices}
          onChange={(version) => showComparison(candidate.version, version)}
        />
      </div>
      {[...new Set([candidate, reference])].filter(mayHaveSeenHoldout).map(({ version }) => (
        <Notice key={version} tone="warning" title={`Version ${version} may have seen the held-out events`}>
          Its vectors or its ranker were trained elsewhere, so its figures may be far too high.
        </Notice>
      ))}
      {!haveSameTestData(candidate, reference) && (
        <Notice tone="warning" title="These versions were not measured on exactly the same events">
          A difference may come from the data and not from the model. An{" "}
          <a href={hrefTo(["experiments"])}>experiment</a> compares them on live traffic.
        </Notice>
      )}
      <Card
        title="Quality on held-out data"
        description="Higher is better. A difference counts as clear when the 95% intervals do not overlap."
        actions={<Age of={models} />}
        isFlush
      >
        <MetricComparison candidate={candidate} reference={reference} />
      </Card>
      <Card title="Settings that differ" isFlush>
        <SettingComparison candidate={candidate} reference={reference} />
      </Card>
    </>
  );
}

function showComparison(candidate: string | number, reference: string | number): void {
  navigate(hrefTo(["models", "compare"], { version: candidate, with: reference }), { replace: true });
}

/** Returns true if the size of the data and everything that decides which events are held out are equal. */
function haveSameTestData(a: Model, b: Model): boolean {
  const hasSameData = ["positives", "users", "holdout.start_ms", "popularity.users"].every(
    (name) => a.metrics[name] === b.metrics[name],
  );
  const hasSameSplit = (["holdout", "split", "seed"] as const).every((name) => a.settings[name] === b.settings[name]);
  return hasSameData && hasSameSplit;
}
