// The cache of API responses that all views share.

import { MutationCache, QueryCache, QueryClient } from "@tanstack/react-query";
import { errorStatus } from "./errors";
import { hasCredential, session, showSignInPage } from "./session";

export const queryClient = new QueryClient({
  queryCache: new QueryCache({ onError: signOutIfUnauthenticated }),
  mutationCache: new MutationCache({ onError: signOutIfUnauthenticated }),
  defaultOptions: {
    // The next poll is the retry. A cluster on loopback is reachable even when the browser is offline.
    queries: { retry: false, networkMode: "always" },
    // A response may hold a new key's secret, so it is dropped as soon as nothing shows it.
    mutations: { networkMode: "always", gcTime: 0 },
  },
});

// What one key was allowed to read must not be shown to the next.
session.subscribe(() => queryClient.clear());

function signOutIfUnauthenticated(error: Error): void {
  const { signIn } = session.get();
  if (errorStatus(error) === 401 && signIn === undefined) {
    showSignInPage(hasCredential() ? error.message : undefined);
  }
}
