// Starts the console.

import "./styles/tokens.css";
import "./styles/base.css";
import { QueryClientProvider } from "@tanstack/react-query";
import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { queryClient } from "@/api/queryClient";
import { followSignOuts, hasCredential, showSignInPage } from "@/api/session";
import { finishSingleSignOn, isReturnFromProvider } from "@/api/tokens";
import { applyTheme } from "@/lib/theme";
import { App } from "@/shell/App";

applyTheme();
followSignOuts();

if (isReturnFromProvider()) {
  finishSingleSignOn().catch((error: Error) => {
    history.replaceState(null, "", location.pathname);
    // Anybody can make a link that looks like a failed sign-in, so it must not end a session.
    if (!hasCredential()) {
      showSignInPage(error.message);
    }
    render();
  });
} else {
  render();
}

function render(): void {
  createRoot(document.getElementById("root")!).render(
    <StrictMode>
      <QueryClientProvider client={queryClient}>
        <App />
      </QueryClientProvider>
    </StrictMode>,
  );
}
