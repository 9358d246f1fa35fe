// Keeps the navigation usable when a view fails to load or to render.

import { CircleAlert } from "lucide-react";
import { Component, type ReactNode } from "react";
import { Button, Card, EmptyState, Page } from "@/ui";

export class ViewErrorBoundary extends Component<{ children: ReactNode }, { error?: Error }> {
  override state: { error?: Error } = {};

  static getDerivedStateFromError(error: Error) {
    return { error };
  }

  override render() {
    if (this.state.error === undefined) {
      return this.props.children;
    }
    const reloadButton = <Button onClick={() => location.reload()}>Reload</Button>;
    return (
      <Page title="This page could not be shown">
        <Card>
          <EmptyState icon={CircleAlert} tone="danger" title={this.state.error.message} action={reloadButton}>
            The node may be down, or it may have been upgraded since you opened the console.
          </EmptyState>
        </Card>
      </Page>
    );
  }
}
