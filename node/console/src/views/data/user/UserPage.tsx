// One user: consent, attributes and the history of events, and the export and erasure of all that.

import type { DeleteUserResponse, User } from "@docent/client";
import { Download, SlidersHorizontal, Trash2, UserX } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { errorStatus } from "@/api/errors";
import { useIsAllowed } from "@/api/queries";
import { useAction } from "@/api/useAction";
import { usePolled } from "@/api/usePolled";
import { saveFile } from "@/lib/download";
import { formatCount, formatTime } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, Button, Card, EmptyState, Facts, LinkButton, Loaded, Page, Permitted, showErrorToast } from "@/ui";
import { AttributesCard } from "../AttributesCard";
import { ConsentCard } from "./ConsentCard";
import { EraseDialog, ErasureNotice } from "./Erasure";
import { HistoryCard } from "./HistoryCard";

export function UserPage({ id }: { id: string }) {
  const [isErasing, setIsErasing] = useState(false);
  const [erasure, setErasure] = useState<DeleteUserResponse>();
  const canPreview = useIsAllowed("preview_user_or_version");
  const canExport = useIsAllowed("export_user");
  const canErase = useIsAllowed("delete_user");
  // Each read is written to the audit log, so this page does not poll.
  const user = usePolled(["user", id], (signal) => client.users.get(id, { signal }), {
    intervalMs: false,
    isEnabled: useIsAllowed("get_user"),
    isKeptWhileHidden: false,
  });
  const isGone = erasure !== undefined || errorStatus(user.error) === 404;
  const profile = isGone ? undefined : user.data;
  const actions = profile && (
    <>
      <Age of={user} />
      {canPreview && (
        <LinkButton icon={SlidersHorizontal} href={hrefTo(["playground"], { user: id })}>
          Recommendations
        </LinkButton>
      )}
      {canExport && <ExportButton id={id} />}
      {canErase && (
        <Button icon={Trash2} onClick={() => setIsErasing(true)}>
          Erase
        </Button>
      )}
    </>
  );
  return (
    <Page title={`User ${id}`} parent={{ label: "Users", href: hrefTo(["data", "users"]) }} actions={actions}>
      <Permitted operation="get_user" roles="personal-data">
        {erasure && <ErasureNotice erasure={erasure} />}
        {isGone ? (
          <Card>
            <EmptyState icon={UserX} title="There is no such user">
              Nothing is stored under this id. The person was erased, or has never been seen.
            </EmptyState>
          </Card>
        ) : (
          <Loaded from={user}>{(loaded) => <UserDetails id={id} user={loaded} />}</Loaded>
        )}
      </Permitted>
      {isErasing && profile && (
        <EraseDialog id={id} user={profile} onErased={setErasure} onClose={() => setIsErasing(false)} />
      )}
    </Page>
  );
}

function UserDetails({ id, user }: { id: string; user: User }) {
  const facts = [
    { label: "Events", value: formatCount(user.events ?? 0) },
    { label: "Blocked items", value: formatCount(user.blocks?.length ?? 0) },
    { label: "Merged visitors", value: formatCount(user.merged?.length ?? 0) },
    {
      label: "Merged into",
      value: user.merged_into && <a href={hrefTo(["data", "users", user.merged_into])}>{user.merged_into}</a>,
    },
    { label: "Last erased", value: user.last_erased_ms == null ? undefined : formatTime(user.last_erased_ms) },
  ];
  return (
    <>
      <div className="columns">
        <Card title="Profile">
          <Facts facts={facts} />
        </Card>
        <ConsentCard id={id} user={user} />
        <AttributesCard attributes={user.attributes} />
      </div>
      <HistoryCard id={id} />
    </>
  );
}

/** Saves everything that is stored about the person, as for a request under data protection law. */
function ExportButton({ id }: { id: string }) {
  const download = useAction(() => client.users.export(id), {
    onSuccess: (person) => saveFile(`user-${id}.json`, JSON.stringify(person, null, 2), "application/json"),
    onError: showErrorToast,
  });
  return (
    <Button icon={Download} isBusy={download.isRunning} onClick={() => download.run()}>
      Export
    </Button>
  );
}
