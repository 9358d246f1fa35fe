// Opens a user by id, and offers some users to start with.

import type { User } from "@docent/client";
import { Users } from "lucide-react";
import { type SyntheticEvent, useState } from "react";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { formatCount } from "@/lib/format";
import { navigate } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Age, Button, Card, type Column, EmptyState, LinkButton, Loaded, Table, TextField } from "@/ui";
import { formatAttributes } from "./values";

const COLUMNS: Column<User>[] = [
  {
    header: "User",
    cell: ({ user_id }) => (
      <a className="data-id" href={hrefTo(["data", "users", String(user_id)])}>
        {user_id}
      </a>
    ),
  },
  {
    header: "Attributes",
    isSecondary: true,
    cell: (user) => <span className="muted data-text">{formatAttributes(user.attributes)}</span>,
  },
  { header: "Events", kind: "number", cell: (user) => formatCount(user.events ?? 0) },
];

export function UsersTab() {
  const [id, setId] = useState("");

  function openUser(event: SyntheticEvent) {
    event.preventDefault();
    navigate(hrefTo(["data", "users", id.trim()]));
  }

  return (
    <>
      <Card title="Find a user" description="Looking at a person’s history is recorded in the audit log.">
        <form className="user-search" onSubmit={openUser}>
          <TextField
            label="User id"
            isLabelHidden
            placeholder="The user’s exact id"
            required
            value={id}
            onChange={setId}
          />
          <Button type="submit" variant="primary">
            Show history
          </Button>
        </form>
      </Card>
      <ExampleUsers />
    </>
  );
}

function ExampleUsers() {
  const users = useExampleUsers();
  const noUsers = (
    <EmptyState
      icon={Users}
      title="There are no users yet"
      action={<LinkButton href={hrefTo(["data"])}>Import a file</LinkButton>}
    >
      Users appear here with their first event.
    </EmptyState>
  );
  return (
    <Card
      title="Some users"
      description="An arbitrary sample, the most active first."
      actions={<Age of={users} />}
      isFlush
    >
      <Loaded from={users}>
        {(rows) => (
          <Table label="Users" columns={COLUMNS} rows={rows} rowKey={(user) => String(user.user_id)} empty={noUsers} />
        )}
      </Loaded>
    </Card>
  );
}
