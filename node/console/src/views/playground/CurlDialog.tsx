// Shows a list's request as a command that can be copied.

import type { RecommendRequest } from "@docent/client";
import { client } from "@/api/client";
import { NAMED_COLLECTION } from "@/api/collection";
import { useCaller } from "@/api/queries";
import { CodeBlock, CopyButton, Dialog } from "@/ui";
import { toCurlCommand } from "./listRequest";

interface CurlDialogProps {
  request: RecommendRequest;
  version: number | undefined;
  onClose(): void;
}

export function CurlDialog({ request, version, onClose }: CurlDialogProps) {
  const needsKey = useCaller().data?.are_keys_required ?? true;
  const command = toCurlCommand(request, {
    baseUrl: client.nodes[0]!,
    needsKey,
    collection: NAMED_COLLECTION,
    version,
  });
  return (
    <Dialog title="Copy as curl" isWide onClose={onClose}>
      <CodeBlock label="the command" text={command} />
      <p className="muted small">
        {version === undefined
          ? "This is the request that an application sends. Unlike the playground, it counts as shown and takes part in experiments."
          : "Only a preview can name a model version, so this request is a preview too."}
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
