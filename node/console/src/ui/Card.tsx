// A titled section of a page.

import type { ReactNode } from "react";

interface CardProps {
  title?: ReactNode;
  description?: ReactNode;
  /** Shown opposite the title: buttons, or the `Age` of the card's figures. */
  actions?: ReactNode;
  /** Whether the content reaches the card's edges, as a table should. */
  isFlush?: boolean;
  children: ReactNode;
}

export function Card({ title, description, actions, isFlush = false, children }: CardProps) {
  return (
    <section className="card">
      {title !== undefined && (
        <header className="card-header">
          <div className="card-heading">
            <h2>{title}</h2>
            {description && <p className="muted small">{description}</p>}
          </div>
          {actions && <div className="row">{actions}</div>}
        </header>
      )}
      <div className={isFlush ? "card-body flush" : "card-body stack"}>{children}</div>
    </section>
  );
}
