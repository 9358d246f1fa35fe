// Whether an item may be recommended, and the button that takes it down or restores it.

import type { Item } from "@docent/client";
import { Eye, EyeOff } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useAction } from "@/api/useAction";
import { ActionDialog, Badge, Button, showErrorToast, showToast } from "@/ui";

export function ItemStatusBadge({ item }: { item: Item }) {
  const availableFrom = item.available_from ?? item.published;
  if (item.is_taken_down) {
    return (
      <Badge tone="danger" hasDot>
        Taken down
      </Badge>
    );
  }
  if (item.expires_at != null && new Date(item.expires_at) <= new Date()) {
    return <Badge hasDot>Expired</Badge>;
  }
  if (availableFrom != null && new Date(availableFrom) > new Date()) {
    return (
      <Badge tone="warning" hasDot>
        Not yet available
      </Badge>
    );
  }
  return (
    <Badge tone="good" hasDot>
      Available
    </Badge>
  );
}

export function TakeDownButton({ item }: { item: Item }) {
  const id = String(item.item_id);
  const [isConfirming, setIsConfirming] = useState(false);
  const restore = useAction(() => client.items.restore(id), {
    onSuccess: () => showToast(`Item ${id} can be recommended again.`),
    onError: showErrorToast,
  });

  async function takeDown(): Promise<string> {
    await client.items.takeDown(id);
    return `Item ${id} is no longer recommended.`;
  }

  return (
    <>
      {item.is_taken_down ? (
        <Button icon={Eye} isBusy={restore.isRunning} onClick={() => restore.run()}>
          Restore
        </Button>
      ) : (
        <Button icon={EyeOff} onClick={() => setIsConfirming(true)}>
          Take down
        </Button>
      )}
      {isConfirming && (
        <ActionDialog
          title={`Take down item ${id}?`}
          confirmLabel="Take down"
          isDangerous
          onConfirm={takeDown}
          onClose={() => setIsConfirming(false)}
        >
          <p>
            It disappears from all recommendations at once. Its metadata and events are kept, and you can restore it.
          </p>
        </ActionDialog>
      )}
    </>
  );
}
