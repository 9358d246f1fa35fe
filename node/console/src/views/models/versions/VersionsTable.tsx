// The table of model versions.

import type { Model } from "@docent/client";
import { useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { NO_VALUE, pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { ApiText, Button, type Column, LinkButton, RelativeTime, Table } from "@/ui";
import { describeAlgorithm } from "../origin";
import { MetricValue } from "../quality/MetricValue";
import { describeGain, VerdictBadge } from "../quality/QualitySummary";
import { ModelStateBadge } from "../StateBadges";
import { ActivateDialog } from "./ActivationDialogs";

export function VersionsTable({ models }: { models: Model[] }) {
  const [modelToActivate, setModelToActivate] = useState<Model>();
  const canActivate = useIsAllowed("activate_model");

  function renderActions(model: Model) {
    const { version, state } = model;
    return (
      <>
        {canActivate && (state === "staged" || state === "retired") && (
          <Button isSmall aria-label={`Activate version ${version}`} onClick={() => setModelToActivate(model)}>
            Activate
          </Button>
        )}
        {models.length > 1 && state !== "live" && (
          <LinkButton
            isSmall
            aria-label={`Compare version ${version}`}
            href={hrefTo(["models", "compare"], { version })}
          >
            Compare
          </LinkButton>
        )}
      </>
    );
  }

  const columns: Column<Model>[] = [
    { header: "Version", cell: (model) => <VersionName model={model} /> },
    { header: "State", cell: (model) => <VersionState model={model} /> },
    { header: "Trained", isSecondary: true, cell: (model) => <RelativeTime timeMs={model.created_ms} /> },
    {
      header: "NDCG@20",
      kind: "number",
      isSecondary: true,
      cell: (model) => <MetricValue measurement={model.quality ?? undefined} />,
    },
    { header: "Against the baseline", kind: "number", isSecondary: true, cell: renderGain },
    { header: "Actions", kind: "actions", cell: renderActions },
  ];
  return (
    <>
      <Table label="Model versions" columns={columns} rows={models} rowKey={(model) => model.version} pageSize={15} />
      {modelToActivate && <ActivateDialog model={modelToActivate} onClose={() => setModelToActivate(undefined)} />}
    </>
  );
}

function VersionName({ model }: { model: Model }) {
  return (
    <>
      <a className="nowrap" href={hrefTo(["models", "jobs", model.job])}>
        Version {model.version}
      </a>
      <div className="muted small">{describeAlgorithm(model)}</div>
    </>
  );
}

function VersionState({ model }: { model: Model }) {
  const reason = model.state === "staged" ? model.held_back : model.error;
  const warningCount = model.quality?.headline?.warnings.length ?? 0;
  return (
    <>
      <ModelStateBadge model={model} />
      {warningCount > 0 && (
        <p className="small table-note">
          <a href={hrefTo(["models", "jobs", model.job])}>{pluralize(warningCount, "warning")}</a>
        </p>
      )}
      {reason && (
        <p className="muted small table-note">
          <ApiText text={reason} />
        </p>
      )}
    </>
  );
}

function renderGain({ quality }: Model) {
  if (!quality?.headline) {
    return NO_VALUE;
  }
  return (
    <>
      <VerdictBadge headline={quality.headline} />
      <div className="muted metric-interval">{describeGain(quality.headline)}</div>
    </>
  );
}
