// Shows the secret of a new key, which the cluster cannot show again.

import type { CreateKeyResponse } from "@docent/client";
import { Button, CodeBlock, Dialog, Notice } from "@/ui";
import { RowSnippet } from "./RowSnippet";

export function SecretDialog({ created, onClose }: { created: CreateKeyResponse; onClose(): void }) {
  const { key, secret } = created;
  const isPublishable = key.kind === "publishable";
  return (
    <Dialog title={`The key ${key.name} is ready`} isWide={isPublishable} onClose={onClose}>
      <Notice tone="warning" title="Copy it now">
        It is shown only this once.
      </Notice>
      <CodeBlock text={secret} label="the key" />
      <p className="muted">
        {key.kind === "signing" ? (
          "Use it on your servers as the HMAC key of user tokens."
        ) : (
          <>
            Send it in the header <code>Authorization: Bearer KEY</code>.
          </>
        )}
      </p>
      {isPublishable && <RowSnippet created={created} />}
      <div className="row end">
        <Button variant="primary" onClick={onClose}>
          Done
        </Button>
      </div>
    </Dialog>
  );
}
