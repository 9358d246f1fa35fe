// The problems of one member or shard.

import type { HealthProblem } from "@docent/client";
import { ApiText, Notice } from "@/ui";
import { groupProblems } from "./problemGroups";

/** Shows the first problem of each kind, because the others of that kind have the same fix. */
export function ProblemNotices({ problems }: { problems: HealthProblem[] }) {
  return groupProblems(problems).map(
    ({ title, severity, link, problems: [problem] }) =>
      problem && (
        <Notice key={title + link.href} tone={severity} title={title}>
          <ApiText text={problem.message} /> <ApiText text={problem.fix} />
        </Notice>
      ),
  );
}
