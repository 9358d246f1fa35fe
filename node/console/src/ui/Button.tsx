// Buttons, and links that look like buttons.

import { LoaderCircle, type LucideIcon } from "lucide-react";
import type { ComponentProps } from "react";

interface ButtonStyle {
  /** A view has at most one `primary` button. `danger` is for what cannot be undone. Default: `secondary`. */
  variant?: "primary" | "secondary" | "quiet" | "danger";
  isSmall?: boolean;
  icon?: LucideIcon;
}

interface ButtonProps extends ButtonStyle, ComponentProps<"button"> {
  /** Shows a spinner and ignores clicks. Unlike `disabled`, it keeps the keyboard focus on the button. */
  isBusy?: boolean;
}

function buttonClass(variant = "secondary", isSmall = false): string {
  return `button ${variant} ${isSmall ? "small" : ""}`;
}

export function Button({ variant, isSmall, icon: Icon, isBusy = false, onClick, children, ...rest }: ButtonProps) {
  return (
    <button
      type="button"
      className={buttonClass(variant, isSmall)}
      aria-disabled={isBusy || undefined}
      onClick={isBusy ? (event) => event.preventDefault() : onClick}
      {...rest}
    >
      {isBusy ? <LoaderCircle className="spinner" /> : Icon && <Icon />}
      {children}
    </button>
  );
}

export function LinkButton({ variant, isSmall, icon: Icon, children, ...rest }: ButtonStyle & ComponentProps<"a">) {
  return (
    <a className={buttonClass(variant, isSmall)} {...rest}>
      {Icon && <Icon />}
      {children}
    </a>
  );
}

/** A button with only an icon. `label` is its tooltip and its name for screen readers. */
export function IconButton({
  icon: Icon,
  label,
  ...rest
}: { icon: LucideIcon; label: string } & ComponentProps<"button">) {
  return (
    <button type="button" className="button quiet icon-only" aria-label={label} title={label} {...rest}>
      <Icon />
    </button>
  );
}
