// Shows the secret of a new key, which the cluster cannot show again.

import type { CreateKeyResponse } from "@docent/client";
import { Button, CodeBlock, Dialog, Notice } from "@/ui";

export function SecretDialog({ created: { key, secret }, onClose }: { created: CreateKeyResponse; onClose(): void }) {
  return (
    <Dialog title={`The key ${key.name} is ready`} onClose={onClose}>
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
      <div className="row end">
        <Button variant="primary" onClick={onClose}>
          Done
        </Button>
      </div>
    </Dialog>
  );
}
