// Says which node the console is connected to, and as whom.

import { API_URL } from "@/api/client";
import { useCaller, useConnection } from "@/api/queries";

export function ConnectionSummary() {
  const caller = useCaller().data;
  const isDown = useConnection() === "down";
  return (
    <div className="connection" data-tone={isDown ? "danger" : "good"}>
      <span className="dot" />
      <strong>{isDown ? "Disconnected" : "Connected"}</strong>
      <span className="muted truncate" title={API_URL.href}>
        {API_URL.host}
      </span>
      {(caller?.key || caller?.person) && (
        <span className="muted truncate" title={`Roles: ${caller.roles.join(", ")}`}>
          {caller.person?.name ?? `Key: ${caller.key?.name}`}
        </span>
      )}
    </div>
  );
}
