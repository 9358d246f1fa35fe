// The frame of a view: its heading, its actions and its content.

import { ChevronLeft } from "lucide-react";
import { type ReactNode, useEffect } from "react";

interface PageProps {
  title: string;
  /** Shown beside the title, such as the state of what the page describes. */
  badge?: ReactNode;
  description?: ReactNode;
  /** The page that this one is a detail of. */
  parent?: { label: string; href: string };
  actions?: ReactNode;
  children: ReactNode;
}

export function Page({ title, badge, description, parent, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Docent`;
  }, [title]);

  return (
    <div className="stack">
      <header className="page-header">
        <div className="page-heading">
          {parent && (
            <a className="page-parent" href={parent.href}>
              <ChevronLeft />
              {parent.label}
            </a>
          )}
          <div className="row">
            <h1>{title}</h1>
            {badge}
          </div>
          {description && <p className="muted">{description}</p>}
        </div>
        {actions && <div className="row page-actions">{actions}</div>}
      </header>
      {children}
    </div>
  );
}
