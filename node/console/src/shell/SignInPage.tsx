// Offers single sign-on and asks for an API key, on a cluster that requires a credential.

import { DocentClient } from "@docent/client";
import { type SyntheticEvent, useState } from "react";
import { API_URL } from "@/api/client";
import { session, signIn } from "@/api/session";
import { fetchSignInSettings, startSingleSignOn } from "@/api/tokens";
import { useAction } from "@/api/useAction";
import { usePolled } from "@/api/usePolled";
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

/** `denial` says why a valid credential may not use the console. */
export function SignInPage({ denial }: { denial?: string }) {
  const settings = usePolled(["sign-in-settings"], fetchSignInSettings);
  const singleSignOn = useAction(startSingleSignOn);
  const [apiKey, setApiKey] = useState("");
  const refusal = useStore(session).signIn?.refusal ?? denial;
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
          <p className="muted">Your roles decide what you can see and do.</p>
        </div>
        {refusal && (
          <Notice tone="warning" title="You are not signed in">
            {toSentence(refusal)}
          </Notice>
        )}
        {settings.data && (
          <Button variant="primary" isBusy={singleSignOn.isRunning} onClick={() => singleSignOn.run(settings.data!)}>
            Sign in with single sign-on
          </Button>
        )}
        {(settings.error || singleSignOn.error) && (
          <Notice tone="warning" title="Single sign-on is not available">
            {singleSignOn.error
              ? toSentence(singleSignOn.error.message)
              : "The node or the provider does not answer. An API key needs no provider."}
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
          <Button type="submit" variant={settings.data ? undefined : "primary"} isBusy={verification.isRunning}>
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
