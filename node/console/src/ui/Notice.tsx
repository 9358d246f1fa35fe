// A message that stays on the page.

import { CircleAlert, CircleCheck, Info, type LucideIcon, TriangleAlert } from "lucide-react";
import type { ReactNode } from "react";
import { describeError, describeFailedChange } from "@/api/errors";
import type { Tone } from "./tone";

export const TONE_ICONS: Record<Tone, LucideIcon> = {
  neutral: Info,
  accent: Info,
  good: CircleCheck,
  warning: TriangleAlert,
  danger: CircleAlert,
};

interface NoticeProps {
  tone?: Tone;
  title?: string;
  /** A button or link that resolves the matter. */
  action?: ReactNode;
  children?: ReactNode;
}

export function Notice({ tone = "accent", title, action, children }: NoticeProps) {
  const Icon = TONE_ICONS[tone];
  return (
    <div className="notice" data-tone={tone} role={tone === "danger" ? "alert" : "status"}>
      <Icon />
      <div className="notice-text">
        {title && <strong>{title}</strong>}
        {children && <div>{children}</div>}
      </div>
      {action}
    </div>
  );
}

/** `isChange` says that the failed call would have changed something. */
export function ErrorNotice({ error, isChange = false }: { error: Error; isChange?: boolean }) {
  const { title, detail } = isChange ? describeFailedChange(error) : describeError(error);
  return (
    <Notice tone="danger" title={title}>
      {detail}
    </Notice>
  );
}
