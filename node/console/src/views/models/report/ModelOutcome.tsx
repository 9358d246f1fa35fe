// Says what became of a job's model, and offers the next step.

import type { Model } from "@docent/client";
import { useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { hrefTo } from "@/lib/route";
import { ApiText, Button, LinkButton, Notice } from "@/ui";
import { ActivateDialog } from "../versions/ActivationDialogs";

export function ModelOutcome({ model }: { model: Model }) {
  const name = `Version ${model.version}`;
  switch (model.state) {
    case "validated":
      return <Notice title={`${name} is being loaded`}>It can go live once the nodes have it.</Notice>;
    case "staged":
      return <StagedOutcome model={model} />;
    case "live": {
      const playgroundLink = (
        <LinkButton variant="primary" href={hrefTo(["playground"])}>
          Try it in the playground
        </LinkButton>
      );
      return (
        <Notice tone="good" title={`${name} is live`} action={playgroundLink}>
          It serves recommendations on every node.
        </Notice>
      );
    }
    case "retired":
      return (
        <Notice tone="neutral" title={`${name} is retired`}>
          Another version has replaced it.
        </Notice>
      );
    case "failed":
      return (
        <Notice tone="danger" title={`${name} cannot be used`}>
          {model.error && <ApiText text={model.error} />}
        </Notice>
      );
  }
}

function StagedOutcome({ model }: { model: Model }) {
  const [isActivating, setIsActivating] = useState(false);
  const activateButton = useIsAllowed("activate_model") && (
    <Button onClick={() => setIsActivating(true)}>Activate version {model.version}</Button>
  );
  return (
    <>
      {model.held_back ? (
        <Notice tone="warning" title={`Version ${model.version} was held back`} action={activateButton}>
          <ApiText text={model.held_back} />
        </Notice>
      ) : (
        <Notice title={`Version ${model.version} is staged`} action={activateButton}>
          The nodes have loaded it, and it can be made live.
        </Notice>
      )}
      {isActivating && <ActivateDialog model={model} onClose={() => setIsActivating(false)} />}
    </>
  );
}
