// The fields of a scenario. Each changes only its own option, so options without a field stay as they are.

import type { Boost, Cap, FilterRule, ListKind, Pin, Reserve, Scenario } from "@docent/client";
import { useContext } from "react";
import { ItemPicker } from "@/catalog/ItemPicker";
import { ItemSummary } from "@/catalog/ItemSummary";
import { formatList, pluralize } from "@/lib/format";
import { LIST_KINDS } from "@/lib/listKinds";
import { Card, Notice, SelectField } from "@/ui";
import { ExpressionField } from "./ExpressionField";
import { FormContext, useFieldError } from "./formContext";
import { NumberField, SuggestingField } from "./inputs";
import { completeExpression } from "./ruleFields";
import { RULE_KINDS, RuleList, type RuleProps } from "./RuleList";
import { describeOtherOptions, KIND_CHOICES } from "./wording";

/** A comparison that still lacks its value. */
const NEW_FILTER = "category ==";

const DEFAULT_LENGTH = 10;

interface ScenarioFormProps {
  scenario: Scenario;
  /** Receives only the options that change. */
  onChange(change: Scenario): void;
}

export function ScenarioForm({ scenario, onChange }: ScenarioFormProps) {
  const pins = scenario.pins ?? [];

  function addPin(itemId: string) {
    // A pin with a condition may never meet the new one, so it leaves its position free.
    const takenPositions = new Set(pins.filter(({ when }) => !when?.condition).map(({ position }) => position));
    let position = 1;
    while (takenPositions.has(position)) {
      position++;
    }
    onChange({ pins: [...pins, { item_id: itemId, position }] });
  }

  return (
    <>
      <ListSettingsCard scenario={scenario} onChange={onChange} />
      <Card title="Pins" description="Put an item in a fixed place. Filters still apply to it.">
        <RuleList<Pin> option="pins" rules={pins} fields={PinFields} onChange={(pins) => onChange({ pins })} />
        <DistantPinsNotice scenario={scenario} />
        {pins.length < RULE_KINDS.pins.maxCount && <ItemPicker label="Pin an item" onPick={({ id }) => addPin(id)} />}
      </Card>
      <Card title="Filters" description="Leave items out. A conditional filter holds only on some dates or pages.">
        <ExpressionField
          label="Always show only items where"
          path="filter"
          isOptional
          value={scenario.filter ?? ""}
          onChange={(filter) => onChange({ filter: filter || undefined })}
        />
        <RuleList<FilterRule>
          option="filters"
          rules={scenario.filters}
          fields={FilterFields}
          newRule={{ filter: NEW_FILTER }}
          onChange={(filters) => onChange({ filters })}
        />
      </Card>
      <Card title="Boosts" description="Move some items up or down, without promising them a place.">
        <RuleList<Boost>
          option="boost"
          rules={scenario.boost}
          fields={BoostFields}
          newRule={{ filter: NEW_FILTER, factor: 2 }}
          onChange={(boost) => onChange({ boost })}
        />
        <FormulaField scenario={scenario} onChange={onChange} />
      </Card>
      <Card title="Reserves" description="Give a fixed number of places to some items, such as your own brand.">
        <RuleList<Reserve>
          option="reserve"
          rules={scenario.reserve}
          fields={ReserveFields}
          newRule={{ filter: NEW_FILTER, count: 1 }}
          onChange={(reserve) => onChange({ reserve })}
        />
      </Card>
      <Card title="Caps" description="Keep one brand or category from filling the row.">
        <RuleList<Cap>
          option="caps"
          rules={scenario.caps}
          fields={CapFields}
          newRule={{ by: "", max: 2 }}
          onChange={(caps) => onChange({ caps })}
        />
      </Card>
    </>
  );
}

function ListSettingsCard({ scenario, onChange }: ScenarioFormProps) {
  const otherOptions = describeOtherOptions(scenario);
  const listError = useFieldError("list");
  const fallbackError = useFieldError("fallback");
  const fallbackChoices = KIND_CHOICES.filter(({ value }) => value !== "none" || scenario.fallback === "none");
  return (
    <Card title="List">
      <div className="columns narrow">
        <SelectField<ListKind | "">
          label="Kind of list"
          hint={scenario.list ? LIST_KINDS[scenario.list].hint : "Personal picks, unless a request asks for another."}
          error={listError}
          choices={[{ value: "", label: "As requested" }, ...KIND_CHOICES]}
          value={scenario.list ?? ""}
          onChange={(list) => onChange({ list: list || undefined })}
        />
        <SelectField<ListKind | "">
          label="Fallback"
          hint="For an unknown visitor or product, or an empty list."
          error={fallbackError}
          choices={[{ value: "", label: "None" }, ...fallbackChoices]}
          value={scenario.fallback ?? ""}
          onChange={(fallback) => onChange({ fallback: fallback || undefined })}
        />
        <NumberField
          label="Length"
          path="n"
          placeholder={String(DEFAULT_LENGTH)}
          value={scenario.n}
          onChange={(n) => onChange({ n })}
        />
      </div>
      {otherOptions.length > 0 && (
        <Notice tone="neutral" title="Saving keeps these options, which were set elsewhere">
          {otherOptions.join(" · ")}
        </Notice>
      )}
    </Card>
  );
}

function FormulaField({ scenario, onChange }: ScenarioFormProps) {
  const { itemFields } = useContext(FormContext);
  const error = useFieldError("boost_formula");
  const formula = scenario.boost_formula ?? "";
  const examples = itemFields.filter(({ type }) => type === "number").map(({ name }) => `sqrt(${name})`);
  examples.push("1 + decay(age(published), 30d)");
  return (
    <SuggestingField
      label="Formula"
      hint="Computes a boost for each item, on all dates. sqrt(price) gently favours expensive items."
      suggestions={formula === "" ? examples : completeExpression(formula, itemFields)}
      error={error}
      value={formula}
      onChange={(text) => onChange({ boost_formula: text || undefined })}
    />
  );
}

function DistantPinsNotice({ scenario: { pins, n } }: { scenario: Scenario }) {
  const length = n ?? DEFAULT_LENGTH;
  const positions = new Set(pins?.map(({ position }) => position).filter((position) => position > length));
  if (positions.size === 0) {
    return null;
  }
  return (
    <Notice tone="warning" title={`The row has only ${pluralize(length, "place")}`}>
      Visitors do not see a pin at position {formatList([...positions])}, unless a page asks for more items.
    </Notice>
  );
}

function PinFields({ rule, path, onChange }: RuleProps<Pin>) {
  return (
    <div className="pin-fields">
      <ItemSummary id={String(rule.item_id)} />
      <NumberField
        label="Position"
        path={`${path}.position`}
        value={rule.position}
        onChange={(position = 0) => onChange({ ...rule, position })}
      />
    </div>
  );
}

function FilterFields<Rule extends FilterRule>(props: RuleProps<Rule> & { label?: string }) {
  const { rule, path, label = "Show only items where", onChange } = props;
  return (
    <ExpressionField
      label={label}
      path={`${path}.filter`}
      value={rule.filter}
      onChange={(filter) => onChange({ ...rule, filter })}
    />
  );
}

function BoostFields({ rule, path, onChange }: RuleProps<Boost>) {
  return (
    <>
      <FilterFields<Boost> label="Boost items where" rule={rule} path={path} onChange={onChange} />
      <NumberField
        label="Factor"
        hint="2 ranks them as if they were chosen twice as often, and 0.5 half as often."
        path={`${path}.factor`}
        min={0}
        step="any"
        value={rule.factor}
        onChange={(factor = 0) => onChange({ ...rule, factor })}
      />
    </>
  );
}

function ReserveFields({ rule, path, onChange }: RuleProps<Reserve>) {
  const { count, share, ...withoutAmount } = rule;
  return (
    <>
      <FilterFields<Reserve> label="Reserve for items where" rule={rule} path={path} onChange={onChange} />
      <div className="columns narrow">
        <NumberField
          label="Places"
          path={`${path}.count`}
          value={count}
          onChange={(count) => onChange({ ...withoutAmount, count })}
        />
        <NumberField
          label="Or percent of the row"
          path={`${path}.share`}
          min={0.1}
          max={100}
          step="any"
          value={share && Number((share * 100).toFixed(4))}
          onChange={(percent) => onChange({ ...withoutAmount, share: percent && percent / 100 })}
        />
      </div>
    </>
  );
}

function CapFields({ rule, path, onChange }: RuleProps<Cap>) {
  const { itemFields } = useContext(FormContext);
  const error = useFieldError(`${path}.by`);
  return (
    <div className="columns narrow">
      <NumberField
        label="At most"
        path={`${path}.max`}
        value={rule.max}
        onChange={(max = 0) => onChange({ ...rule, max })}
      />
      <SuggestingField
        label="Of each"
        required
        placeholder="Such as category"
        suggestions={itemFields.filter(({ values }) => values.length > 0).map(({ name }) => name)}
        error={error}
        value={rule.by}
        onChange={(by) => onChange({ ...rule, by })}
      />
      <NumberField
        label="Among the first"
        placeholder="Whole row"
        path={`${path}.within`}
        value={rule.within}
        onChange={(within) => onChange({ ...rule, within })}
      />
    </div>
  );
}
