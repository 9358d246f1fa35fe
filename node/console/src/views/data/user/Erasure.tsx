// Erases a person, and shows the receipt.

import type { DeleteUserResponse, User } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { formatList, pluralize } from "@/lib/format";
import { ActionDialog, CodeBlock, Notice, TextField } from "@/ui";

interface EraseDialogProps {
  id: string;
  user: User;
  onErased(erasure: DeleteUserResponse): void;
  onClose(): void;
}

export function EraseDialog({ id, user, onErased, onClose }: EraseDialogProps) {
  const [confirmation, setConfirmation] = useState("");
  const otherIds = user.merged_into == null ? (user.merged ?? []) : [user.merged_into];

  async function erase(): Promise<string> {
    const erasure = await client.users.erase(id);
    onErased(erasure);
    return `Erased the user ${id}. The receipt is ${erasure.receipt_id}.`;
  }

  return (
    <ActionDialog
      title={`Erase the user ${id}?`}
      confirmLabel="Erase user"
      isDangerous
      isConfirmDisabled={confirmation.trim() !== id.trim()}
      onConfirm={erase}
      onClose={onClose}
    >
      <p>
        This erases the person’s events, attributes and stored lists. It cannot be undone, so export first if needed.
      </p>
      {otherIds.length > 0 && (
        <Notice tone="warning" title={`The person has ${pluralize(otherIds.length, "other id")}`}>
          Everything under {formatList(otherIds)} is erased too.
        </Notice>
      )}
      <TextField label={`Type ${id} to confirm`} value={confirmation} onChange={setConfirmation} />
    </ActionDialog>
  );
}

export function ErasureNotice({ erasure: { receipt_id: id } }: { erasure: DeleteUserResponse }) {
  // Each read is written to the audit log.
  const receipt = usePolled(["receipt", id], (signal) => client.users.erasureReceipt(id, { signal }), {
    intervalMs: false,
  }).data;
  return (
    <Notice tone="good" title="The user is erased">
      <div className="stack tight">
        <p>Keep this receipt. It reveals nothing about the person, and it is shown only now.</p>
        <CodeBlock text={id} label="the receipt" />
        {receipt?.is_purged === false && <p>The next purge also removes the data from the nodes’ files.</p>}
        {receipt && receipt.model_versions.length > 0 && (
          <p>Models that were trained earlier keep what they have learned until they are replaced.</p>
        )}
      </div>
    </Notice>
  );
}
