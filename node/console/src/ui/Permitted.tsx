// Explains a part of the console that the viewer's key does not allow, without making a call that would be refused.

import { Lock } from "lucide-react";
import type { ReactNode } from "react";
import { useIsAllowed } from "@/api/queries";
import { Card } from "./Card";
import { EmptyState } from "./States";

interface PermittedProps {
  /** The operation of `docs/reference/api.md` that the children need. */
  operation: string;
  /** The roles that allow it, as in "train or operate". */
  roles: string;
  children: ReactNode;
}

export function Permitted({ operation, roles, children }: PermittedProps) {
  if (useIsAllowed(operation)) {
    return children;
  }
  return (
    <Card>
      <EmptyState icon={Lock} title={`This needs the role ${roles}`}>
        You do not have it here. Ask an administrator, or sign in with another key or account.
      </EmptyState>
    </Card>
  );
}
