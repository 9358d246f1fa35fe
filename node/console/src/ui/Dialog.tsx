// Modal dialogs. A dialog is open while it is rendered. The browser keeps the focus inside it and closes it on Escape.

import { X } from "lucide-react";
import { type ReactNode, type SyntheticEvent, useId, useLayoutEffect, useRef } from "react";
import { useAction } from "@/api/useAction";
import { Button, IconButton } from "./Button";
import { ErrorNotice } from "./Notice";
import { showToast } from "./Toasts";

interface DialogProps {
  title: string;
  isWide?: boolean;
  onClose(): void;
  children: ReactNode;
}

export function Dialog({ title, isWide = false, onClose, children }: DialogProps) {
  const dialogRef = useRef<HTMLDialogElement>(null);
  const titleId = useId();

  // Closing the element before React removes it returns the focus to the button that opened it.
  useLayoutEffect(() => {
    const dialog = dialogRef.current;
    dialog?.showModal();
    // The focus starts in the first text field, or else on the title.
    dialog?.querySelector<HTMLElement>("input.input")?.focus();
    return () => dialog?.close();
  }, []);

  return (
    <dialog ref={dialogRef} className={isWide ? "dialog wide" : "dialog"} aria-labelledby={titleId} onCancel={onClose}>
      <h2 id={titleId} tabIndex={-1}>
        {title}
      </h2>
      <div className="stack">{children}</div>

      <div className="dialog-close">
        <IconButton icon={X} label="Close" onClick={onClose} />
      </div>
    </dialog>
  );
}

interface ActionDialogProps extends DialogProps {
  /** Names the action, as in "Revoke key". */
  confirmLabel: string;
  /** Default: "Cancel". */
  dismissLabel?: string;
  isDangerous?: boolean;
  isConfirmDisabled?: boolean;
  /** Performs the action, and returns the text of the toast that reports its success, if there is to be one. */
  onConfirm(): Promise<string | void>;
}

/**
 * A confirmation or a form. It closes when its action succeeds, and otherwise shows the error. If the viewer closes
 * it earlier, the action goes on, and a toast reports the outcome.
 */
export function ActionDialog(props: ActionDialogProps) {
  const { confirmLabel, dismissLabel = "Cancel", isDangerous, isConfirmDisabled, onConfirm, onClose } = props;
  const action = useAction(onConfirm, { name: confirmLabel, onSuccess: finish });

  function finish(message: string | void, isShown: boolean) {
    // By now, `onClose` could close another dialog.
    if (isShown) {
      onClose();
    }
    if (message) {
      showToast(message);
    }
  }

  function submit(event: SyntheticEvent) {
    event.preventDefault();
    action.run();
  }

  return (
    <Dialog title={props.title} isWide={props.isWide} onClose={onClose}>
      <form className="stack" onSubmit={submit}>
        {props.children}
        <div className="dialog-footer stack">
          {action.error && <ErrorNotice error={action.error} isChange />}
          <div className="row end">
            <Button onClick={onClose}>{dismissLabel}</Button>
            <Button
              type="submit"
              variant={isDangerous ? "danger" : "primary"}
              isBusy={action.isRunning}
              disabled={isConfirmDisabled}
            >
              {confirmLabel}
            </Button>
          </div>
        </div>
      </form>
    </Dialog>
  );
}
