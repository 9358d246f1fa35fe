// Lists what needs an operator's attention, with the fix for each.

import "./problems.css";
import type { HealthProblem } from "@docent/client";
import { ApiText, Card, LinkButton } from "@/ui";
import { TONE_ICONS } from "@/ui/Notice";
import { groupProblems, type ProblemGroup } from "./problemGroups";

export function ProblemsCard({ problems }: { problems: HealthProblem[] }) {
  if (problems.length === 0) {
    return null;
  }
  return (
    <Card title="Needs attention" isFlush>
      <ul className="plain-list">
        {groupProblems(problems).map((group) => (
          <ProblemRow key={group.title + group.link.href} group={group} />
        ))}
      </ul>
    </Card>
  );
}

function ProblemRow({ group: { title, severity, link, problems } }: { group: ProblemGroup }) {
  const [first, ...others] = problems;
  const Icon = TONE_ICONS[severity];
  return (
    <li className="problem" data-tone={severity}>
      <span className="icon-tile">
        <Icon />
      </span>
      <div className="problem-text">
        <h3>{title}</h3>
        {first && <ProblemText problem={first} />}
        {others.length > 0 && (
          <details>
            <summary className="small">{others.length} more like this</summary>
            <div className="stack tight">
              {others.map((problem, index) => (
                <ProblemText key={index} problem={problem} hasFix={problem.fix !== first?.fix} />
              ))}
            </div>
          </details>
        )}
      </div>
      {link.href !== location.hash && (
        <LinkButton href={link.href} isSmall>
          {link.label}
        </LinkButton>
      )}
    </li>
  );
}

function ProblemText({ problem, hasFix = true }: { problem: HealthProblem; hasFix?: boolean }) {
  return (
    <div>
      <p>
        <ApiText text={problem.message} />
      </p>
      {hasFix && (
        <p className="muted small">
          <strong>To fix it:</strong> <ApiText text={problem.fix} />
        </p>
      )}
    </div>
  );
}
