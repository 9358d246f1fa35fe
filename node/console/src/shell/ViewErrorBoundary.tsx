// Keeps the navigation usable when a view fails to load or to render.

import { CircleAlert } from "lucide-react";
import { Component, type ReactNode, useEffect, useEffectEvent, useRef } from "react";
import { useCaller, useConnection } from "@/api/queries";
import { reloadKeepingForms } from "@/lib/reload";
import { Button, Card, EmptyState, Page } from "@/ui";

export class ViewErrorBoundary extends Component<{ children: ReactNode }, { error?: Error }> {
  override state: { error?: Error } = {};

  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  override render() {
    return this.state.error === undefined ? this.props.children : <FailedView error={this.state.error} />;
  }
}

/** A browser does not ask again for a script that it could not load, so the page is reloaded once the node is back. */
function FailedView({ error }: { error: Error }) {
  const connection = useConnection();
  const checkConnection = useEffectEvent(useCaller().refresh);
  const hasBeenDown = useRef(false);

  useEffect(() => checkConnection(), []);
  useEffect(() => {
    if (connection === "down") {
      hasBeenDown.current = true;
    } else if (connection === "up" && hasBeenDown.current) {
      reloadKeepingForms();
    }
  }, [connection]);

  const reloadButton = <Button onClick={reloadKeepingForms}>Reload</Button>;
  return (
    <Page title="This page could not be shown">
      <Card>
        <EmptyState icon={CircleAlert} tone="danger" title={error.message} action={reloadButton}>
          {connection === "down"
            ? "It is loaded again once the node answers."
            : "The node may have been upgraded since you opened the console."}
        </EmptyState>
      </Card>
    </Page>
  );
}
