// What a user has allowed, and the dialog that changes it.

import type { Consent, User } from "@docent/client";
import { Pencil } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { ActionDialog, Badge, Button, Card, Checkbox, Facts } from "@/ui";

const PURPOSES: { flag: keyof Consent; label: string; hint: string }[] = [
  { flag: "collect", label: "Storing events", hint: "Without it, new events are dropped. The stored ones stay." },
  { flag: "recommend", label: "Personalization", hint: "Without it, the user gets the lists of a new visitor." },
  { flag: "train", label: "Training", hint: "Without it, later models do not learn from the user’s events." },
];

const FULL_CONSENT: Consent = { collect: true, recommend: true, train: true };

export function ConsentCard({ id, user }: { id: string; user: User }) {
  const [isChanging, setIsChanging] = useState(false);
  const consent = user.consent ?? FULL_CONSENT;
  const facts = PURPOSES.map(({ flag, label }) => ({
    label,
    value: <Badge tone={consent[flag] ? "good" : "warning"}>{consent[flag] ? "Allowed" : "Refused"}</Badge>,
  }));
  const changeButton = useIsAllowed("set_consent") && (
    <Button isSmall icon={Pencil} aria-label="Change the consent" onClick={() => setIsChanging(true)}>
      Change
    </Button>
  );
  return (
    <Card title="Consent" actions={changeButton}>
      <Facts facts={facts} />
      {isChanging && <ConsentDialog id={id} consent={consent} onClose={() => setIsChanging(false)} />}
    </Card>
  );
}

function ConsentDialog({ id, consent, onClose }: { id: string; consent: Consent; onClose(): void }) {
  // Only the flags that the viewer has changed are sent, so that a refusal which has arrived meanwhile stands.
  const [changes, setChanges] = useState<Partial<Consent>>({});

  function changeFlag(flag: keyof Consent, isGiven: boolean) {
    const { [flag]: _, ...others } = changes;
    setChanges(isGiven === consent[flag] ? others : { ...others, [flag]: isGiven });
  }

  async function save(): Promise<string> {
    await client.users.change(id, { consent: changes });
    return `Saved the consent of ${id}.`;
  }

  return (
    <ActionDialog
      title={`Change the consent of ${id}`}
      confirmLabel="Save consent"
      isConfirmDisabled={Object.keys(changes).length === 0}
      onConfirm={save}
      onClose={onClose}
    >
      {PURPOSES.map(({ flag, label, hint }) => (
        <Checkbox
          key={flag}
          label={label}
          hint={hint}
          isChecked={changes[flag] ?? consent[flag]}
          onChange={(isGiven) => changeFlag(flag, isGiven)}
        />
      ))}
    </ActionDialog>
  );
}
