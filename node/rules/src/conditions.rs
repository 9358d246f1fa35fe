//! Rules that have a `when`: a period, and a condition on the viewed item, the user or the history.
//!
//! Such a rule is compiled like any other, but waits until [`CompiledRules::resolve`] knows the request's values.
//! It then becomes an ordinary rule or is dropped, so neither shards nor pages know of conditions.

use crate::field::{FieldOperand, ItemField};
use crate::filter::ItemFilter;
use crate::grammar::{FilterConjunct, ParseContext, combine_conjuncts, parse};
use crate::references::ReferenceValues;
use crate::rules::{CompiledRules, RuleOrigin};
use docent_types::rules::{Cap, Pin, Reserve, RuleCondition};
use docent_types::{Error, Result};

/// The field of a rule that errors in its condition name.
const CONDITION_FIELD: &str = "when.condition";

/// What a rule does while it applies.
#[derive(Clone, Debug)]
pub(crate) enum RuleAction {
    Filter(FilterConjunct),
    Boost(ItemFilter, f32),
    Pin(Pin),
    Reserve(ItemFilter, Reserve),
    Cap(FieldOperand, Cap),
}

/// A rule of which it is not yet known whether it applies.
#[derive(Clone, Debug)]
pub(crate) struct ConditionalRule {
    when: RuleCondition,
    /// The compiled condition, which is empty if the rule has only dates.
    condition: ItemFilter,
    action: RuleAction,
}

impl ConditionalRule {
    pub(crate) fn is_filter(&self) -> bool {
        matches!(self.action, RuleAction::Filter(_))
    }

    /// Returns the rule's own filter, if it has one, and its condition.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &ItemFilter> {
        let own_filter = match &self.action {
            RuleAction::Filter(conjunct) => Some(&conjunct.filter),
            RuleAction::Boost(filter, _) | RuleAction::Reserve(filter, _) => Some(filter),
            RuleAction::Pin(_) | RuleAction::Cap(..) => None,
        };
        own_filter.into_iter().chain([&self.condition])
    }

    pub(crate) fn expressions_mut(&mut self) -> impl Iterator<Item = &mut ItemFilter> {
        let own_filter = match &mut self.action {
            RuleAction::Filter(conjunct) => Some(&mut conjunct.filter),
            RuleAction::Boost(filter, _) | RuleAction::Reserve(filter, _) => Some(filter),
            RuleAction::Pin(_) | RuleAction::Cap(..) => None,
        };
        own_filter.into_iter().chain([&mut self.condition])
    }
}

impl CompiledRules {
    /// Drops the rules whose period does not cover a time, in milliseconds since 1970. Compiling does not do that, so
    /// that a rule for next week is checked when it is saved.
    pub fn retain_rules_at(&mut self, time_ms: i64) {
        self.conditional_rules.retain(|rule| rule.when.covers(time_ms));
    }

    /// Returns true if some rules take effect only in the result of [`CompiledRules::resolve`].
    pub fn has_conditional_rules(&self) -> bool {
        !self.conditional_rules.is_empty()
    }

    /// Returns true if a cap applies, or will if its condition holds.
    pub fn may_have_caps(&self) -> bool {
        !self.caps.is_empty() || self.conditional_rules.iter().any(|rule| matches!(rule.action, RuleAction::Cap(..)))
    }

    /// Adds a rule, or holds it back if it has a `when`.
    pub(crate) fn add_rule(
        &mut self,
        action: RuleAction,
        when: Option<&RuleCondition>,
        origin: RuleOrigin,
        context: ParseContext<'_>,
    ) -> Result<()> {
        let Some(when) = when else {
            self.activate(action);
            return Ok(());
        };
        let condition = match &when.condition {
            Some(text) => self
                .parse_condition(text, origin, context)
                .map_err(|error| Error { field: Some(CONDITION_FIELD.to_owned()), ..error })?,
            None => ItemFilter::default(),
        };
        self.conditional_rules.push(ConditionalRule { when: when.clone(), condition, action });
        Ok(())
    }

    fn parse_condition(&mut self, text: &str, origin: RuleOrigin, context: ParseContext<'_>) -> Result<ItemFilter> {
        let parsed = parse(text, context)?;
        let condition = combine_conjuncts(&parsed.conjuncts);
        let is_about_request = condition.fields().all(|field| {
            matches!(field, ItemField::ViewedItem(_) | ItemField::UserAttribute(_) | ItemField::Literal(_))
        });
        let message = "a condition tests the request and not the listed items; write item.NAME for the viewed item, \
                       user.NAME for the user, or 'ID' in history";
        let mismatch =
            if is_about_request { parsed.type_mismatch } else { Some(Error::invalid(CONDITION_FIELD, message)) };
        self.report_type_mismatch(mismatch, origin, "a condition")?;
        Ok(condition)
    }

    /// Turns the rules whose conditions hold into ordinary ones, and drops the others.
    pub(crate) fn decide_conditions(
        &mut self,
        filter_values: ReferenceValues<'_>,
        ranking_values: ReferenceValues<'_>,
    ) -> Result<()> {
        // These are added again last, so that a promotion takes the position of a permanent pin.
        let permanent_pins = std::mem::take(&mut self.pins);
        for rule in std::mem::take(&mut self.conditional_rules) {
            let resolved = rule.condition.replace_clauses(|clause| {
                if rule.is_filter() {
                    filter_values.resolve_clause(clause)
                } else {
                    ranking_values.resolve_clause(clause)
                }
            })?;
            // Each clause has become one that no item passes, which is negated if the original is true.
            let does_apply = resolved.evaluate(|_| false).unwrap_or(true);
            if does_apply {
                self.activate(rule.action);
            }
        }
        for pin in permanent_pins {
            self.add_pin(pin);
        }
        Ok(())
    }

    fn activate(&mut self, action: RuleAction) {
        match action {
            RuleAction::Filter(conjunct) => {
                self.scan_filter.filter = std::mem::take(&mut self.scan_filter.filter) & conjunct.filter.clone();
                self.conjuncts.push(conjunct);
            }
            RuleAction::Boost(filter, factor) => self.scan_filter.boosts.push((filter, factor)),
            RuleAction::Pin(pin) => self.add_pin(pin),
            RuleAction::Reserve(filter, reserve) => self.reserves.push((filter, reserve)),
            RuleAction::Cap(operand, cap) => self.caps.push((operand, cap)),
        }
    }

    /// Adds a pin, unless an earlier one has its item or its position.
    fn add_pin(&mut self, pin: Pin) {
        match self.pins.iter().find(|earlier| earlier.item_id == pin.item_id || earlier.position == pin.position) {
            Some(earlier) => self.warnings.push(format!(
                "the pin of {} to position {} is overridden by that of {} to position {}",
                pin.item_id, pin.position, earlier.item_id, earlier.position
            )),
            None => self.pins.push(pin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::references::RuleReference;
    use docent_types::ItemId;
    use docent_types::item::Item;
    use docent_types::rules::{Boost, BusinessRules, FilterRule};
    use std::collections::BTreeMap;

    /// Compiles a permanent pin, and one rule of each kind that has this condition and lasts from 10 until 20.
    fn compile(condition: &str) -> Result<CompiledRules> {
        let when = Some(RuleCondition { from_ms: Some(10), until_ms: Some(20), condition: Some(condition.into()) });
        let rules = BusinessRules {
            filters: Some(vec![FilterRule { filter: "in_stock".into(), when: when.clone() }]),
            boost: Some(vec![Boost { filter: "on_sale".into(), factor: 2.0, when: when.clone() }]),
            reserve: Some(vec![Reserve { filter: "new".into(), count: Some(1), share: None, when: when.clone() }]),
            caps: Some(vec![Cap { by: "brand".into(), max: 1, within: None, when: when.clone() }]),
            pins: Some(vec![
                Pin { item_id: ItemId::new("permanent").unwrap(), position: 1, when: None },
                Pin { item_id: ItemId::new("promoted").unwrap(), position: 1, when },
            ]),
            ..BusinessRules::default()
        };
        CompiledRules::new(
            &rules,
            &BusinessRules::default(),
            ParseContext { attribute_types: &BTreeMap::new(), now_ms: 0 },
        )
    }

    /// Returns whether the filter, the boost, the reserve, the cap and the pin apply on the page of a kettle.
    fn applied_rules(condition: &str, time_ms: i64, can_personalize: bool) -> [bool; 5] {
        let mut rules = compile(condition).unwrap();
        rules.retain_rules_at(time_ms);
        let kettle = Item::stub(ItemId::new("kettle").unwrap());
        let pseudonymize = |id: &str| -> Result<String> { Ok(id.to_owned()) };
        let values = ReferenceValues {
            attributes: &BTreeMap::from([("tier".to_owned(), "gold".to_owned())]),
            can_personalize,
            viewed_item: Some(&kettle),
            histories: &BTreeMap::new(),
            item_types: &BTreeMap::new(),
            hides_stored_pseudonyms: false,
            pseudonymize: &pseudonymize,
        };
        let rules = rules.resolve(values).unwrap();
        assert_eq!(rules.pins.len(), 1);
        [
            !rules.scan_filter.filter.is_empty(),
            !rules.scan_filter.boosts.is_empty(),
            !rules.reserves.is_empty(),
            !rules.caps.is_empty(),
            rules.pins[0].item_id.as_str() == "promoted",
        ]
    }

    #[test]
    fn every_kind_of_rule_applies_only_in_its_period_and_under_its_condition() {
        for (condition, time_ms, does_apply) in [
            ("item.id == 'kettle'", 9, false),
            ("item.id == 'kettle'", 10, true),
            ("item.id == 'kettle'", 20, false),
            ("item.id == 'mug'", 15, false),
            ("user.tier == 'gold' and not has(item.brand)", 15, true),
            ("item.brand == 'Forge' or 'mug' in history", 15, false),
        ] {
            assert_eq!(applied_rules(condition, time_ms, true), [does_apply; 5], "{condition} at {time_ms}");
        }
    }

    #[test]
    fn the_condition_of_a_filter_is_as_binding_as_a_filter() {
        assert_eq!(applied_rules("user.tier == 'gold'", 15, false), [true, false, false, false, false]);
        assert!(compile("user.tier == 'gold'").unwrap().filter_reads(RuleReference::UserAttribute("tier")));
    }

    #[test]
    fn a_condition_on_the_listed_items_is_refused() {
        assert_eq!(compile("price < 5").unwrap_err().field.as_deref(), Some("filters[0].when.condition"));
    }
}
