// Short messages that report the outcome of an action.

import { X } from "lucide-react";
import { useEffect, useRef } from "react";
import { describeFailedChange, isOutcomeUnknown } from "@/api/errors";
import { createStore, useStore } from "@/lib/store";
import { IconButton } from "./Button";
import { TONE_ICONS } from "./Notice";
import type { Tone } from "./tone";

interface Toast {
  id: number;
  message: string;
  tone: Tone;
}

const MAX_TOASTS = 4;
const SUCCESS_VISIBLE_MS = 6000;

const toasts = createStore<Toast[]>([]);
let nextToastId = 0;

/** Shows a message. A success disappears by itself, and anything else stays until it is dismissed. */
export function showToast(message: string, tone: Tone = "good"): void {
  const id = nextToastId++;
  toasts.set([...toasts.get(), { id, message, tone }].slice(-MAX_TOASTS));
  if (tone === "good") {
    setTimeout(() => dismissToast(id), SUCCESS_VISIBLE_MS);
  }
}

/** `actionName` says what has failed, if the viewer may no longer have that in view. */
export function showErrorToast(error: Error, actionName?: string): void {
  const { title, detail } = describeFailedChange(error);
  const outcome = isOutcomeUnknown(error) ? "was not confirmed" : "failed";
  showToast(`${actionName === undefined ? "" : `“${actionName}” ${outcome}. `}${title}. ${detail}`, "danger");
}

function dismissToast(id: number): void {
  toasts.set(toasts.get().filter((toast) => toast.id !== id));
}

export function Toasts() {
  const visibleToasts = useStore(toasts);
  const listRef = useRef<HTMLDivElement>(null);

  // Only a popover that is shown after a modal dialog appears above it.
  useEffect(() => {
    listRef.current?.togglePopover(false);
    listRef.current?.togglePopover(true);
  }, [visibleToasts]);

  return (
    <div ref={listRef} className="toasts" popover="manual" role="log" aria-label="Notifications">
      {visibleToasts.map((toast) => (
        <ToastMessage key={toast.id} toast={toast} />
      ))}
    </div>
  );
}

function ToastMessage({ toast }: { toast: Toast }) {
  const Icon = TONE_ICONS[toast.tone];
  return (
    <div className="toast" data-tone={toast.tone}>
      <Icon />
      <p>{toast.message}</p>
      <IconButton icon={X} label="Dismiss" onClick={() => dismissToast(toast.id)} />
    </div>
  );
}
