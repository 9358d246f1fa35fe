// Asks for an API key, on a cluster that requires one.

import { DocentClient } from "@docent/client";
import { type SyntheticEvent, useState } from "react";
import { API_URL } from "@/api/client";
import { session, signIn } from "@/api/session";
import { useAction } from "@/api/useAction";
import { toSentence } from "@/lib/format";
import { useStore } from "@/lib/store";
import { Button, Card, Notice, TextField } from "@/ui";
import { Brand } from "./Brand";

const SECRET_KEY_PREFIX = "docent_sk_";

/** Returns the key if the cluster accepts it for the console. */
async function verifyKey(apiKey: string): Promise<string> {
  if (!apiKey.startsWith(SECRET_KEY_PREFIX)) {
    throw new Error(`the console needs a secret key, which has the form ${SECRET_KEY_PREFIX}…`);
  }
  await new DocentClient({ nodes: API_URL, maxAttempts: 1, apiKey }).caller();
  return apiKey;
}

export function SignInPage() {
  const [apiKey, setApiKey] = useState("");
  const refusal = useStore(session).signIn?.refusal;
  const verification = useAction(verifyKey, { onSuccess: signIn });

  function submit(event: SyntheticEvent) {
    event.preventDefault();
    verification.run(apiKey.trim());
  }

  return (
    <main className="sign-in">
      <Brand />
      <Card>
        <div>
          <h1>Sign in</h1>
          <p className="muted">This cluster requires an API key. Its roles decide what you can see and do.</p>
        </div>
        {refusal && (
          <Notice tone="warning" title="You were signed out">
            {toSentence(refusal)}
          </Notice>
        )}
        <form className="stack" onSubmit={submit}>
          <TextField
            label="API key"
            type="password"
            required
            autoFocus
            value={apiKey}
            onChange={setApiKey}
            hint="The key is kept in this browser tab until you close it."
            error={verification.error && toSentence(verification.error.message)}
          />
          <Button type="submit" variant="primary" isBusy={verification.isRunning}>
            Sign in
          </Button>
        </form>
      </Card>
      <p className="muted small">
        No key? An administrator can create one on the page “API keys”, or with <code>docent keys create</code>.
      </p>
    </main>
  );
}
