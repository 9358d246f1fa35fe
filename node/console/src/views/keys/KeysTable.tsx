// The table of keys, and the dialog that revokes one.

import type { ApiKey } from "@docent/client";
import { KeyRound } from "lucide-react";
import { useState } from "react";
import { useCaller, useCollections, useHasCollections } from "@/api/queries";
import { capitalize, formatCount, formatList, formatTime } from "@/lib/format";
import {
  ActionDialog,
  Badge,
  Button,
  type Column,
  EmptyState,
  Facts,
  Notice,
  RelativeTime,
  showToast,
  Table,
} from "@/ui";
import { collectionOf, useKeyClient } from "./keyCalls";

/** The key that is derived from the cluster secret. It cannot be revoked. */
const BOOTSTRAP_KEY_ID = "0000000000000000";

const COLLECTION_COLUMN: Column<ApiKey> = {
  header: "Collection",
  cell: (key) => <span className="key-name">{collectionOf(key) ?? <span className="muted">Whole cluster</span>}</span>,
};

export function KeysTable({ keys }: { keys: ApiKey[] }) {
  const [keyToRevoke, setKeyToRevoke] = useState<ApiKey>();
  const showsCollection = useHasCollections() || keys.some((key) => key.collection != null);
  const dropped = useCollections().data?.filter(({ state }) => state === "dropped") ?? [];
  const newestFirst = keys.toReversed();
  const rows = [...newestFirst.filter(isActive), ...newestFirst.filter((key) => !isActive(key))];
  const columns: Column<ApiKey>[] = [
    {
      header: "Name",
      cell: (key) => (
        <>
          <strong className="key-name">{key.name}</strong>
          <div className="muted">
            <code>{key.id}</code>
          </div>
        </>
      ),
    },
    ...(showsCollection ? [COLLECTION_COLUMN] : []),
    { header: "Access", cell: (key) => <KeyAccess apiKey={key} /> },
    {
      header: "State",
      isSecondary: true,
      cell: (key) => (
        <KeyState apiKey={key} isCollectionDropped={dropped.some(({ name }) => name === key.collection)} />
      ),
    },
    { header: "Created", isSecondary: true, cell: (key) => <RelativeTime timeMs={key.created_ms} /> },
    { header: "Last used", isSecondary: true, cell: (key) => <TimeOrNever timeMs={key.last_used_ms} /> },
    { header: "Ends", isSecondary: true, cell: (key) => <TimeOrNever timeMs={key.revoked_ms ?? key.expires_ms} /> },
    {
      header: "Actions",
      kind: "actions",
      cell: (key) =>
        isActive(key) &&
        key.id !== BOOTSTRAP_KEY_ID && (
          <Button isSmall aria-label={`Revoke ${key.name}`} onClick={() => setKeyToRevoke(key)}>
            Revoke
          </Button>
        ),
    },
  ];
  return (
    <>
      <Table
        label="API keys"
        columns={columns}
        rows={rows}
        rowKey={(key) => key.id}
        pageSize={20}
        empty={<EmptyState icon={KeyRound} title="This collection has no keys of its own" />}
      />
      {keyToRevoke && <RevokeDialog apiKey={keyToRevoke} onClose={() => setKeyToRevoke(undefined)} />}
    </>
  );
}

function isActive(key: ApiKey): boolean {
  return key.state === "active";
}

function KeyState({ apiKey: key, isCollectionDropped }: { apiKey: ApiKey; isCollectionDropped: boolean }) {
  if (isActive(key) && isCollectionDropped) {
    return (
      <Badge tone="warning" hasDot>
        Collection dropped
      </Badge>
    );
  }
  return (
    <Badge tone={isActive(key) ? "good" : "neutral"} hasDot>
      {capitalize(key.state)}
    </Badge>
  );
}

function TimeOrNever({ timeMs }: { timeMs: number | null | undefined }) {
  return timeMs == null ? <span className="muted">Never</span> : <RelativeTime timeMs={timeMs} />;
}

function KeyAccess({ apiKey: key }: { apiKey: ApiKey }) {
  const limits = [
    !isActive(key) && capitalize(key.state),
    key.id === BOOTSTRAP_KEY_ID && "Derived from the cluster secret, so it cannot be revoked",
    key.origins && `Origins: ${key.origins.join(", ")}`,
    key.scenarios && `Scenarios: ${key.scenarios.join(", ")}`,
    key.attributes && `Attributes: ${key.attributes.join(", ")}`,
    key.event_types && `Event types: ${key.event_types.join(", ")}`,
    key.rate_limit != null && `${formatCount(key.rate_limit)} requests per second on each node`,
  ].filter(Boolean);
  return (
    <div className="key-access">
      {key.kind !== "secret" && <Badge tone="accent">{key.kind}</Badge>}
      {key.roles.map((role) => (
        <Badge key={role} tone={role === "admin" ? "warning" : "neutral"}>
          {role}
        </Badge>
      ))}
      {limits.length > 0 && <p className="muted small">{limits.join(" · ")}</p>}
    </div>
  );
}

function RevokeDialog({ apiKey: key, onClose }: { apiKey: ApiKey; onClose(): void }) {
  const isOwnKey = useCaller().data?.key?.id === key.id;
  const keyClient = useKeyClient();

  async function revoke() {
    const { unreachable_nodes: nodes } = await keyClient.keys.revoke(key.id);
    if (nodes.length === 0) {
      showToast(`The key ${key.name} was revoked.`);
    } else {
      showToast(
        `The key was revoked, but these nodes accept it until they reconnect: ${formatList(nodes)}.`,
        "warning",
      );
    }
  }

  return (
    <ActionDialog
      title={`Revoke the key ${key.name}?`}
      confirmLabel="Revoke key"
      isDangerous
      onConfirm={revoke}
      onClose={onClose}
    >
      <Facts
        facts={[
          { label: "Id", value: <code>{key.id}</code> },
          { label: "Created", value: formatTime(key.created_ms) },
          { label: "Collection", value: collectionOf(key) ?? "Whole cluster" },
        ]}
      />
      <KeyAccess apiKey={key} />
      <p>
        Requests with {key.kind === "signing" ? "tokens that it signed" : "this key"} will be refused within seconds.
        This cannot be undone.
      </p>
      {key.last_used_ms != null && (
        <p className="muted">
          It was last used <RelativeTime timeMs={key.last_used_ms} />, give or take ten minutes.
        </p>
      )}
      {isOwnKey && <Notice tone="warning">You are signed in with this key, and will be signed out.</Notice>}
    </ActionDialog>
  );
}
