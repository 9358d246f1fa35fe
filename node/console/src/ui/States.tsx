// What a view shows instead of its data: while it loads, if it cannot be read, and if there is none.

import { CircleAlert, Lock, type LucideIcon } from "lucide-react";
import type { ReactNode } from "react";
import { describeError, errorStatus } from "@/api/errors";
import type { Polled } from "@/api/usePolled";
import { Button } from "./Button";
import type { Tone } from "./tone";

interface EmptyStateProps {
  icon: LucideIcon;
  tone?: Tone;
  title: string;
  /** The button or link that is the next step. */
  action?: ReactNode;
  children?: ReactNode;
}

export function EmptyState({ icon: Icon, tone = "neutral", title, action, children }: EmptyStateProps) {
  return (
    <div className="empty-state" data-tone={tone}>
      <span className="icon-tile">
        <Icon />
      </span>
      <strong>{title}</strong>
      {children && <p className="muted">{children}</p>}
      {action && <div className="row">{action}</div>}
    </div>
  );
}

export function LoadingState() {
  return (
    <div className="loading-state" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

export function ErrorState({ error, onRetry }: { error: Error; onRetry?(): void }) {
  const { title, detail } = describeError(error);
  if (errorStatus(error) === 403) {
    return (
      <EmptyState icon={Lock} title={title}>
        {detail}
      </EmptyState>
    );
  }
  const retryButton = onRetry && <Button onClick={onRetry}>Try again</Button>;
  return (
    <EmptyState icon={CircleAlert} tone="danger" title={title} action={retryButton}>
      {detail}
    </EmptyState>
  );
}

/** Renders polled data once there is some. Earlier data stays when a call fails, so show its `Age` nearby. */
export function Loaded<T>({ from, children }: { from: Polled<T>; children(data: T): ReactNode }) {
  if (from.data !== undefined) {
    return children(from.data);
  }
  if (from.error !== undefined) {
    return <ErrorState error={from.error} onRetry={from.refresh} />;
  }
  return <LoadingState />;
}
