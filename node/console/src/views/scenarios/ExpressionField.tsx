// Edits a filter or a condition as comparisons that are chosen from lists, or as text.

import { Plus, X } from "lucide-react";
import { useContext, useState } from "react";
import { Button, IconButton, SelectField } from "@/ui";
import {
  type Clause,
  formatClauses,
  fromLiteral,
  lacksValue,
  type Operator,
  OPERATOR_LABELS,
  parseClauses,
  takesValue,
  toLiteral,
} from "./clauses";
import { FormContext, useFieldError } from "./formContext";
import { ItemField, SuggestingField } from "./inputs";
import { completeExpression, listFieldChoices, listOperators, type RuleField } from "./ruleFields";

interface ExpressionFieldProps {
  label: string;
  /** Names the field in the server's errors. */
  path: string;
  /** Whether it tests the page and the user, and not the listed items. */
  isCondition?: boolean;
  isOptional?: boolean;
  value: string;
  onChange(text: string): void;
}

export function ExpressionField({ label, path, isCondition, isOptional, value, onChange }: ExpressionFieldProps) {
  const { itemFields, conditionFields } = useContext(FormContext);
  const fields = isCondition ? conditionFields : itemFields;
  const error = useFieldError(path);
  const [prefersText, setPrefersText] = useState(false);
  const clauses = parseClauses(value);

  function changeText(text: string) {
    // The field must not turn into lists while the viewer types in it.
    setPrefersText(true);
    onChange(text);
  }

  function addClause(field: string) {
    onChange(formatClauses([...(clauses ?? []), { field, operator: "==", literal: "" }]));
  }

  if (prefersText || clauses === undefined) {
    return (
      <div className="stack tight">
        <SuggestingField
          label={label}
          hint={`Such as ${isCondition ? 'user.tier == "gold" or item.price > 50' : 'price < 20 or brand == "Leaf"'}`}
          required={!isOptional}
          suggestions={completeExpression(value, fields)}
          error={error}
          value={value}
          onChange={changeText}
        />
        <div className="row">
          <Button isSmall variant="quiet" disabled={clauses === undefined} onClick={() => setPrefersText(false)}>
            Choose from lists
          </Button>
        </div>
      </div>
    );
  }
  return (
    <fieldset className="stack tight">
      <legend>{label}</legend>
      {clauses.map((clause, index) => (
        <div key={index} className="clause">
          <ClauseFields
            clause={clause}
            fields={fields}
            onChange={(changed) => onChange(formatClauses(clauses.with(index, changed)))}
          />
          {(isOptional || clauses.length > 1) && (
            <IconButton
              icon={X}
              label={`Remove comparison ${index + 1}`}
              onClick={() => onChange(formatClauses(clauses.toSpliced(index, 1)))}
            />
          )}
        </div>
      ))}
      {error && (
        <p className="field-note" data-tone="danger" role="alert">
          {clauses.some(lacksValue) ? "Choose a value." : error}
        </p>
      )}
      <div className="row">
        {isCondition && clauses.length === 0 && (
          <Button isSmall icon={Plus} onClick={() => addClause("item.id")}>
            On one product’s page
          </Button>
        )}
        <Button isSmall icon={Plus} onClick={() => addClause(isCondition ? "item.category" : "category")}>
          {clauses.length === 0 ? "Add a comparison" : "And"}
        </Button>
        <Button isSmall variant="quiet" onClick={() => setPrefersText(true)}>
          Edit as text
        </Button>
      </div>
    </fieldset>
  );
}

interface ClauseFieldsProps {
  clause: Clause;
  fields: RuleField[];
  onChange(clause: Clause): void;
}

function ClauseFields({ clause, fields, onChange }: ClauseFieldsProps) {
  const isOrdering = /^[<>]/.test(clause.operator);
  // A rule can name a field that the sample of the catalog lacks.
  const unlistedField: RuleField = { name: clause.field, type: isOrdering ? "number" : "text", values: [] };
  const field = fields.find(({ name }) => name === clause.field) ?? unlistedField;
  const offeredFields = field === unlistedField ? [field, ...fields] : fields;
  const operators = new Set([...listOperators(field), clause.operator]);
  const value = fromLiteral(clause.literal);
  // The literal may spell the value differently, which must not change the text while it is typed.
  const [typedText, setTypedText] = useState<string>();

  function changeField(name: string) {
    const chosen = offeredFields.find((offered) => offered.name === name)!;
    onChange({ field: name, operator: listOperators(chosen)[0]!, literal: chosen.type === "flag" ? "true" : "" });
  }

  function changeValue(text: string) {
    const type = isOrdering && field.type !== "time" ? "number" : field.type;
    onChange({ ...clause, literal: toLiteral(text, type) });
  }

  function typeValue(text: string) {
    setTypedText(text);
    changeValue(text);
  }

  return (
    <div className="clause-fields">
      <SelectField
        label="Attribute"
        isLabelHidden
        choices={listFieldChoices(offeredFields)}
        value={clause.field}
        onChange={changeField}
      />
      <SelectField<Operator>
        label="Operator"
        isLabelHidden
        choices={Array.from(operators, (operator) => ({ value: operator, label: OPERATOR_LABELS[operator] }))}
        value={clause.operator}
        onChange={(operator) => onChange({ ...clause, operator })}
      />
      {takesValue(clause.operator) && field.type === "id" && (
        <ItemField label="Product" itemId={value} onChange={changeValue} />
      )}
      {takesValue(clause.operator) && field.type !== "id" && (
        <SuggestingField
          label="Value"
          isLabelHidden
          required
          placeholder={field.type === "time" ? "YYYY-MM-DD" : "Value"}
          suggestions={field.type === "flag" ? ["true", "false"] : field.values}
          value={typedText ?? value}
          onChange={typeValue}
          onBlur={() => setTypedText(undefined)}
        />
      )}
    </div>
  );
}
