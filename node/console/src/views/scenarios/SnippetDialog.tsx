// Creates a key that can show only one scenario on the shop's pages, and gives the snippet with it.

import { type SyntheticEvent, useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { useAction } from "@/api/useAction";
import { Button, Checkbox, Dialog, ErrorNotice, Notice, TextField } from "@/ui";
import { createKey, keepUntilSeen } from "@/views/keys/keyCalls";
import { EMPTY_KEY_FORM, type KeyForm, splitList, toCreateKeyRequest } from "@/views/keys/keyForm";
import { RowSnippet } from "@/views/keys/RowSnippet";

/** Accepts a host or the address of any page. The server explains what is wrong with anything else. */
function toOrigin(address: string): string {
  const url = address.includes("://") ? address : `https://${address}`;
  return URL.canParse(url) ? new URL(url).origin : address;
}

export function SnippetDialog({ name, onClose }: { name: string; onClose(): void }) {
  const canCreateKey = useIsAllowed("create_key");
  const [addresses, setAddresses] = useState("");
  const [hasReasons, setHasReasons] = useState(false);
  const origins = splitList(addresses).map(toOrigin).join(", ");
  const form: KeyForm = { ...EMPTY_KEY_FORM, kind: "publishable", name, scenarios: name, origins, hasReasons };
  const create = useAction(() => createKey(toCreateKeyRequest(form)), {
    name: "Create snippet",
    onSuccess: (created, isShown) => isShown || keepUntilSeen(created),
  });

  function submit(event: SyntheticEvent) {
    event.preventDefault();
    create.run();
  }

  return (
    <Dialog title={`The snippet for ${name}`} isWide onClose={onClose}>
      {!canCreateKey && (
        <Notice title="This needs the role admin">
          The snippet holds a new API key. Ask an administrator to choose “Put on a page” here. If your pages have a
          snippet whose key allows all scenarios, you can copy it and write <code>data-scenario="{name}"</code>.
        </Notice>
      )}
      {canCreateKey && !create.result && (
        <form className="stack" onSubmit={submit}>
          <TextField
            label="Address of your shop"
            placeholder="https://www.shop.example"
            hint="The row works only there. Separate several with commas, such as those with and without www."
            value={addresses}
            onChange={setAddresses}
          />
          <Checkbox
            label="Show reasons"
            hint="They name items that the visitor has viewed or bought."
            isChecked={hasReasons}
            onChange={setHasReasons}
          />
          <p className="muted">This creates a key with which anybody can read the row’s pictures, prices and links.</p>
          {create.error && <ErrorNotice error={create.error} isChange />}
          <div className="row end">
            <Button type="submit" variant="primary" disabled={origins === ""} isBusy={create.isRunning}>
              Create snippet
            </Button>
          </div>
        </form>
      )}
      {create.result && (
        <>
          <Notice tone="warning" title="Copy it now">
            Its key for {origins} is shown only this once. Later changes of the scenario need no new snippet.
          </Notice>
          <RowSnippet created={create.result} scenario={name} />
        </>
      )}
    </Dialog>
  );
}
