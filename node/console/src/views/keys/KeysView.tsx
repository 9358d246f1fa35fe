// Lists, creates and revokes API keys.

import "./keys.css";
import { Plus, RefreshCw } from "lucide-react";
import { useState } from "react";
import { useCaller, useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { useStore } from "@/lib/store";
import { Age, Button, Card, IconButton, Loaded, Notice, Page, Permitted } from "@/ui";
import { CreateKeyDialog } from "./CreateKeyDialog";
import { fetchKeys, unseenKeys, useKeyClient } from "./keyCalls";
import { KeysTable } from "./KeysTable";
import { SecretDialog } from "./SecretDialog";

export default function KeysView() {
  const [isCreating, setIsCreating] = useState(false);
  const [createdKey, ...laterKeys] = useStore(unseenKeys);
  const areKeysRequired = useCaller().data?.are_keys_required;
  const canCreate = useIsAllowed("create_key");
  return (
    <Page
      title="API keys"
      description="Give each application and person a key with only the roles that they need."
      actions={
        canCreate && (
          <Button variant="primary" icon={Plus} onClick={() => setIsCreating(true)}>
            Create key
          </Button>
        )
      }
    >
      {!areKeysRequired && (
        <Notice title="This node does not require keys">
          Anyone who can reach it may do everything. A cluster on several machines requires keys by default, and{" "}
          <code>docent up --secure</code> starts a local one that does.
        </Notice>
      )}
      <Permitted operation="list_keys" roles="admin">
        <KeysCard />
      </Permitted>
      {isCreating && <CreateKeyDialog onClose={() => setIsCreating(false)} />}
      {createdKey && (
        <SecretDialog key={createdKey.key.id} created={createdKey} onClose={() => unseenKeys.set(laterKeys)} />
      )}
    </Page>
  );
}

function KeysCard() {
  const keyClient = useKeyClient();
  // Every listing is written to the audit log, so it is not repeated by itself.
  const listing = usePolled(["keys"], (signal) => fetchKeys(keyClient, signal), { intervalMs: false });
  const actions = (
    <>
      <Age of={listing} />
      <IconButton icon={RefreshCw} label="Refresh" onClick={listing.refresh} />
    </>
  );
  return (
    <Card
      title="Keys"
      description="A backend usually needs the roles ingest and query. A web page needs a publishable key."
      actions={actions}
      isFlush
    >
      <Loaded from={listing}>{(keys) => <KeysTable keys={keys} />}</Loaded>
    </Card>
  );
}
