// Shows a list's request as a command that can be copied.

import { useScenarios } from "@/api/choices";
import { client } from "@/api/client";
import { NAMED_COLLECTION } from "@/api/collection";
import { useCaller } from "@/api/queries";
import type { ListQuery } from "@/lists/listQuery";
import { CodeBlock, CopyButton, Dialog } from "@/ui";
import { toApplicationRequest, toCurlCommand } from "./curlCommand";

export function CurlDialog({ query, onClose }: { query: ListQuery; onClose(): void }) {
  const needsKey = useCaller().data?.are_keys_required ?? true;
  const request = toApplicationRequest(query, useScenarios().get(query.request.scenario ?? ""));
  const url = `${client.nodes[0]}/v1/${request ? "recommend" : "recommend:preview"}`;
  const command = toCurlCommand(request ?? query, { url, needsKey, collection: NAMED_COLLECTION });
  return (
    <Dialog title="Copy as curl" isWide onClose={onClose}>
      <CodeBlock label="the command" text={command} />
      <p className="muted small">
        {request
          ? "This is the request that an application sends. Unlike the playground, it counts as shown and takes part in experiments."
          : "Only a preview can have this model version, these unsaved rules or the script tag’s limits, so this request is a preview too."}
        {needsKey && (
          <>
            {" "}
            Your key is not included: set <code>DOCENT_KEY</code> first.
          </>
        )}
      </p>
      <div className="row end">
        <CopyButton text={command} />
      </div>
    </Dialog>
  );
}
