// The rules of one kind, each with its dates and its condition.

import type { RuleCondition } from "@docent/client";
import { Plus, X } from "lucide-react";
import { type ReactNode, useState } from "react";
import { capitalize } from "@/lib/format";
import { Button, IconButton } from "@/ui";
import { ExpressionField } from "./ExpressionField";
import { useFieldError } from "./formContext";
import { TimeField } from "./inputs";
import { endOfDay } from "./localTime";
import { PeriodBadge } from "./PeriodBadge";

/** What one entry of each option is called, and the server's limit on their number. */
export const RULE_KINDS = {
  pins: { noun: "pin", maxCount: 50 },
  filters: { noun: "conditional filter", maxCount: 4 },
  boost: { noun: "boost", maxCount: 6 },
  reserve: { noun: "reserve", maxCount: 4 },
  caps: { noun: "cap", maxCount: 4 },
};

/** What the fields of one rule get. `path` names the rule in the server's errors, as in `pins[0]`. */
export interface RuleProps<Rule> {
  rule: Rule;
  path: string;
  onChange(rule: Rule): void;
}

interface RuleListProps<Rule> {
  option: keyof typeof RULE_KINDS;
  rules: Rule[] | null | undefined;
  fields: (props: RuleProps<Rule>) => ReactNode;
  /** What the button for adding appends. Without it, there is no button. */
  newRule?: Rule;
  onChange(rules: Rule[] | undefined): void;
}

export function RuleList<Rule extends { when?: RuleCondition | null }>(props: RuleListProps<Rule>) {
  const { option, fields: RuleFields, newRule, onChange } = props;
  const { noun, maxCount } = RULE_KINDS[option];
  const rules = props.rules ?? [];
  const isFull = rules.length >= maxCount;
  return (
    <>
      {rules.map((rule, index) => (
        <RuleFrame
          key={index}
          name={`${noun} ${index + 1}`}
          path={`${option}[${index}]`}
          when={rule.when ?? undefined}
          onChange={(when) => onChange(rules.with(index, { ...rule, when }))}
          onRemove={() => onChange(rules.length === 1 ? undefined : rules.toSpliced(index, 1))}
        >
          <RuleFields
            rule={rule}
            path={`${option}[${index}]`}
            onChange={(changed) => onChange(rules.with(index, changed))}
          />
        </RuleFrame>
      ))}
      {isFull && <p className="muted small">{`A scenario can have ${maxCount} ${noun}s, including ended ones.`}</p>}
      {!isFull && newRule !== undefined && (
        <div className="row">
          <Button isSmall icon={Plus} onClick={() => onChange([...rules, newRule])}>
            Add a {noun}
          </Button>
        </div>
      )}
    </>
  );
}

interface WhenProps {
  path: string;
  when: RuleCondition | undefined;
  onChange(when: RuleCondition | undefined): void;
}

function RuleFrame(props: WhenProps & { name: string; onRemove(): void; children: ReactNode }) {
  const { name, path, when } = props;
  const [isExpanded, setIsExpanded] = useState(false);
  const showsWhen = isExpanded || when !== undefined;
  const error = useFieldError(path, `${path}.when`, `${path}.item_id`);

  function changeWhen(changed: RuleCondition | undefined) {
    // The fields stay when the last of them is emptied.
    setIsExpanded(true);
    props.onChange(changed);
  }

  return (
    <div className="scenario-rule" role="group" aria-label={capitalize(name)}>
      <div className="row">
        <h3>{capitalize(name)}</h3>
        {when && <PeriodBadge when={when} />}
        {!showsWhen && (
          <Button isSmall variant="quiet" icon={Plus} onClick={() => setIsExpanded(true)}>
            Dates and pages
          </Button>
        )}
        <IconButton icon={X} label={`Remove ${name}`} onClick={props.onRemove} />
      </div>
      {props.children}
      {showsWhen && <WhenFields path={`${path}.when`} when={when} onChange={changeWhen} />}
      {error && (
        <p className="field-note" data-tone="danger" role="alert">
          {error}
        </p>
      )}
    </div>
  );
}

function WhenFields({ path, when, onChange }: WhenProps) {
  const daysToSunday = (7 - new Date().getDay()) % 7;

  function change(part: RuleCondition) {
    const changed = { ...when, ...part };
    onChange(Object.values(changed).some((value) => value != null) ? changed : undefined);
  }

  return (
    <div className="rule-when stack tight">
      <div className="field-pairs">
        <TimeField label="From" path={`${path}.from`} value={when?.from} onChange={(from) => change({ from })} />
        <TimeField label="Until" path={`${path}.until`} value={when?.until} onChange={(until) => change({ until })} />
      </div>
      <div className="row">
        <Button isSmall onClick={() => change({ until: endOfDay(1) })}>
          Until tomorrow
        </Button>
        <Button isSmall onClick={() => change({ until: endOfDay(daysToSunday) })}>
          Until Sunday
        </Button>
        <span className="muted small">Time zone: {Intl.DateTimeFormat().resolvedOptions().timeZone}</span>
      </div>
      <ExpressionField
        label="Apply only if"
        path={`${path}.condition`}
        isCondition
        isOptional
        value={when?.condition ?? ""}
        onChange={(condition) => change({ condition: condition || undefined })}
      />
    </div>
  );
}
