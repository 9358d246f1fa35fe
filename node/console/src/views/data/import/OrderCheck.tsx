// What a file of orders adds up to, and the questions that must be answered before it is stored.

import type { OrderQuestion, OrderSum, OrderSummary, UploadOptions } from "@docent/client";
import { formatAmount, formatCount, formatPercent, NO_VALUE, pluralize } from "@/lib/format";
import { ApiText, Badge, type Choice, type Column, Notice, SelectField, Table } from "@/ui";
import {
  AMOUNT_MEANINGS,
  findLabel,
  isSameQuestion,
  readAnswer,
  STATUS_MEANINGS,
  timeZoneChoices,
} from "../orderTerms";

const SUM_COLUMNS: Column<OrderSum>[] = [
  { header: "Status", cell: (sum) => <span className="data-text">{sum.status || "No status"}</span> },
  { header: "Counts as", cell: (sum) => <MeaningBadge meaning={sum.meaning} /> },
  { header: "Orders", kind: "number", cell: (sum) => formatCount(sum.orders) },
  { header: "Revenue", kind: "number", cell: (sum) => formatAmount(sum.revenue) },
  { header: "Currency", cell: (sum) => sum.currency ?? NO_VALUE },
];

interface AnswerProps {
  options: UploadOptions;
  onChange(options: UploadOptions): void;
}

/** `checkedShare` is how much of a large file has been read, while that goes on. */
export function OrderSums({ summary, checkedShare }: { summary: OrderSummary; checkedShare: number | undefined }) {
  const { sums, changed_orders: changedCount, moved_orders: movedCount } = summary;
  const progress = checkedShare === undefined ? "" : ` The rest is being added up: ${formatPercent(checkedShare)}.`;
  return (
    <div className="stack tight">
      <h3>Orders and revenue</h3>
      <div className="framed-table">
        <Table
          label="Orders and revenue"
          columns={SUM_COLUMNS}
          rows={sums}
          rowKey={(_, index) => index}
          pageSize={10}
        />
      </div>
      <p className="muted small">
        {summary.is_complete
          ? "Revenue is what was paid for the goods, after discounts and refunds. Compare it with your shop’s own figures."
          : `These are only the first orders of the file.${progress}`}
      </p>
      {changedCount > 0 && (
        <Notice tone="warning" title={`This import changes ${pluralize(changedCount, "stored order")}`}>
          {movedCount > 0 && `${formatCount(movedCount)} of them would get another customer, so check that column. `}
          Undoing the import restores them.
        </Notice>
      )}
    </div>
  );
}

function MeaningBadge({ meaning }: Pick<OrderSum, "meaning">) {
  if (meaning == null) {
    return <Badge tone="warning">Needs your answer</Badge>;
  }
  return <Badge tone={meaning === "sale" ? "good" : "neutral"}>{findLabel(STATUS_MEANINGS, meaning)}</Badge>;
}

/** `questions` includes those that the options answer, so that an answer can be corrected. */
export function OrderQuestions({ questions, ...props }: AnswerProps & { questions: OrderQuestion[] }) {
  const isOpen = questions.some((question) => readAnswer(question, props.options) === "");
  return (
    <Notice tone={isOpen ? "warning" : "neutral"} title={isOpen ? "Docent needs to know this first" : "Your answers"}>
      <div className="stack order-questions">
        {questions.map((question) => (
          <AnswerField key={`${question.kind} ${question.subject}`} question={question} {...props} />
        ))}
        <p className="muted small">
          The import saves these answers under Data › Schema, and Docent does not ask again.
        </p>
      </div>
    </Notice>
  );
}

/** Lets the viewer overrule what Docent assumes without asking. */
export function OrderOptions({
  summary,
  asked,
  ...props
}: AnswerProps & { summary: OrderSummary; asked: OrderQuestion[] }) {
  const statuses = new Set(summary.sums.map((sum) => sum.status).filter(Boolean));
  const topics = [
    { kind: "time_zone" as const, subject: "" },
    ...[...statuses].map((subject) => ({ kind: "status" as const, subject })),
  ];
  return (
    <div className="field-grid wide">
      {topics
        .filter((topic) => !asked.some((question) => isSameQuestion(question, topic)))
        .map((topic) => (
          <AnswerField
            key={`${topic.kind} ${topic.subject}`}
            question={{ ...topic, message: "", choices: [] }}
            {...props}
          />
        ))}
    </div>
  );
}

function AnswerField({ question, options, onChange }: AnswerProps & { question: OrderQuestion }) {
  const answer = readAnswer(question, options);
  const { label, choices } = describeQuestion(question, answer);
  return (
    <SelectField
      label={label}
      hint={question.message && <ApiText text={question.message} />}
      choices={[{ value: "", label: question.message ? "Choose…" : "As it is" }, ...choices]}
      value={answer}
      onChange={(value) => onChange(withAnswer(question, options, value))}
    />
  );
}

function describeQuestion(question: OrderQuestion, answer: string): { label: string; choices: Choice[] } {
  switch (question.kind) {
    case "status":
      return { label: `The status “${question.subject}” means`, choices: STATUS_MEANINGS };
    case "amount": {
      const choices = question.choices.map((value) => ({ value, label: findLabel(AMOUNT_MEANINGS, value) }));
      return { label: `The column “${question.subject}” holds`, choices };
    }
    case "time_zone":
      return { label: "Time zone of the orders", choices: timeZoneChoices(answer) };
  }
}

function withAnswer({ kind, subject }: OrderQuestion, options: UploadOptions, answer: string): UploadOptions {
  if (kind === "time_zone") {
    return { ...options, time_zone: answer || undefined };
  }
  const field = kind === "status" ? "statuses" : "amounts";
  const answers = Object.entries({ ...options[field], [subject]: answer });
  return { ...options, [field]: Object.fromEntries(answers.filter(([, value]) => value !== "")) };
}
