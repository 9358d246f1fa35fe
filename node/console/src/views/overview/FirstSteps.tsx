// Leads a new user from an empty cluster to the first recommendations.

import { Check } from "lucide-react";
import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Card, LinkButton } from "@/ui";

interface Step {
  title: string;
  text: string;
  linkLabel: string;
  href: string;
}

const STEPS: Step[] = [
  {
    title: "Import your data",
    text: "Drop your orders on this page, or any file of who viewed or rated what. Two columns are enough: a user and an item.",
    linkLabel: "Import a file",
    href: hrefTo(["data"]),
  },
  {
    title: "Train a model",
    text: "Docent chooses settings that suit your data, and checks the model against simple baselines.",
    linkLabel: "Train a model",
    href: hrefTo(["models"], { train: 1 }),
  },
  {
    title: "See what users would get",
    text: "Pick a user, see their recommendations and the reasons for them, and try filters and boosts.",
    linkLabel: "Open the playground",
    href: hrefTo(["playground"]),
  },
];

export function FirstSteps({ eventCount }: { eventCount: number }) {
  const hasEvents = eventCount > 0;
  const currentIndex = hasEvents ? 1 : 0;
  const status = hasEvents
    ? `The cluster has ${pluralize(eventCount, "event")}, but no model is live yet.`
    : "Three steps lead to your first recommendations.";
  return (
    <Card title="Get started" description={status}>
      <ol className="first-steps plain-list">
        {STEPS.map((step, index) => (
          <StepTile key={step.title} step={step} index={index} currentIndex={currentIndex} />
        ))}
      </ol>
    </Card>
  );
}

function StepTile({ step, index, currentIndex }: { step: Step; index: number; currentIndex: number }) {
  const isDone = index < currentIndex;
  const isCurrent = index === currentIndex;
  const pendingTone = isCurrent ? "accent" : "neutral";
  return (
    <li aria-current={isCurrent ? "step" : undefined} data-tone={isDone ? "good" : pendingTone}>
      <span className="icon-tile">
        {isDone ? <Check role="img" aria-label="Done" /> : <strong>{index + 1}</strong>}
      </span>
      <h3>{step.title}</h3>
      <p className="muted">{step.text}</p>
      <LinkButton href={step.href} variant={isCurrent ? "primary" : "secondary"}>
        {step.linkLabel}
      </LinkButton>
    </li>
  );
}
