//! Merges a request's business rules with its scenario's, and compiles them.
//!
//! Both filters apply, so that no request can bring back an item that its scenario excludes. Every other setting of the
//! request replaces the scenario's.

use crate::conditions::{ConditionalRule, RuleAction};
use crate::field::{FieldOperand, ItemField};
use crate::filter::{ItemFilter, ScanFilter};
use crate::formula::BoostFormula;
use crate::grammar::{FilterConjunct, ParseContext, combine_conjuncts, parse, parse_formula};
use crate::value_kinds::AttributeComparison;
use docent_types::rules::{BusinessRules, Cap, Pin, Reserve};
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::store_row::STORE_CODE;
use docent_types::{Error, ErrorKind, Result};

/// The business rules of one request. [`BusinessRules`] describes the settings.
#[derive(Clone, Debug, Default)]
pub struct CompiledRules {
    /// The value of each option: the request's, or else the scenario's. Do not read the filter from here, because both
    /// filters apply.
    pub options: BusinessRules,
    /// The operands of the filters' outermost `and`, so that an explanation can name the one that an item fails.
    pub conjuncts: Vec<FilterConjunct>,
    /// The filter and the boosts that shards apply.
    pub scan_filter: ScanFilter,
    /// The boost that shards compute for the best hits of their scans.
    pub formula: Option<BoostFormula>,
    /// The fields for which the formula has a `default`.
    pub(crate) fields_with_default: Vec<ItemField>,
    /// The comparisons of attributes in the filters and boosts, to be checked against the values that shards hold.
    pub comparisons: Vec<AttributeComparison>,
    pub pins: Vec<Pin>,
    pub reserves: Vec<(ItemFilter, Reserve)>,
    pub caps: Vec<(FieldOperand, Cap)>,
    /// The rules with a `when`. They are in none of the fields above until [`CompiledRules::resolve`] has run.
    pub(crate) conditional_rules: Vec<ConditionalRule>,
    /// The attribute that names an item's owner.
    pub owner_attribute: Option<FieldOperand>,
    /// Warnings for the response. A scenario's filter that contradicts a later change of the schema gives a warning and
    /// not an error, because a change of the schema must not break a shop's lists.
    pub warnings: Vec<String>,
}

impl CompiledRules {
    /// Compiles a request's rules, with its scenario's as defaults.
    ///
    /// # Errors
    /// `Invalid`, naming the field, such as `boost[1].filter`.
    pub fn new(request: &BusinessRules, scenario: &BusinessRules, context: ParseContext<'_>) -> Result<CompiledRules> {
        CompiledRules::with_scenarios(request, &[scenario], context)
    }

    /// Like [`CompiledRules::new`], for any number of scenarios. All filters apply. For any other setting, an earlier
    /// scenario takes precedence over a later one.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn with_scenarios(
        request: &BusinessRules,
        scenarios: &[&BusinessRules],
        context: ParseContext<'_>,
    ) -> Result<CompiledRules> {
        request.validate()?;
        let options = scenarios.iter().fold(request.clone(), |options, scenario| options.with_defaults(scenario));
        let mut rules = CompiledRules::default();

        if let Some(store_code) = &options.store {
            let text = format!("{STORE_CODE} == {store_code:?}");
            rules.conjuncts.push(FilterConjunct { text, filter: ItemFilter::from_store(store_code) });
        }
        let scenario_filters = scenarios.iter().map(|scenario| (&scenario.filter, RuleOrigin::Scenario));
        for (filter, origin) in scenario_filters.chain([(&request.filter, RuleOrigin::Request)]) {
            if let Some(text) = filter
                && !text.trim().is_empty()
            {
                let conjuncts = rules.parse_filter(text, origin, context)?;
                rules.conjuncts.extend(conjuncts);
            }
        }
        rules.scan_filter.filter = combine_conjuncts(&rules.conjuncts);

        let scenario_filter_rules = scenarios.iter().map(|scenario| (&scenario.filters, RuleOrigin::Scenario));
        for (filter_rules, origin) in scenario_filter_rules.chain([(&request.filters, RuleOrigin::Request)]) {
            compile_each("filters", filter_rules.as_deref(), |rule| {
                let filter = combine_conjuncts(&rules.parse_filter(&rule.filter, origin, context)?);
                let action = RuleAction::Filter(FilterConjunct { text: rule.filter.clone(), filter });
                rules.add_rule(action, rule.when.as_ref(), origin, context)
            })?;
        }

        compile_each("boost", options.boost.as_deref(), |boost| {
            let origin = RuleOrigin::of(request.boost.as_ref());
            let filter = combine_conjuncts(&rules.parse_filter(&boost.filter, origin, context)?);
            rules.add_rule(RuleAction::Boost(filter, boost.factor as f32), boost.when.as_ref(), origin, context)
        })?;

        if let Some(text) = &options.boost_formula
            && !text.trim().is_empty()
        {
            let origin = RuleOrigin::of(request.boost_formula.as_ref());
            let parsed = parse_formula(text, context)?;
            rules.report_type_mismatch(parsed.type_mismatch, origin, "the formula")?;
            rules.comparisons.extend(parsed.comparisons);
            rules.fields_with_default = parsed.fields_with_default;
            rules.formula = Some(parsed.formula);
        }

        compile_each("pins", options.pins.as_deref(), |pin| {
            let origin = RuleOrigin::of(request.pins.as_ref());
            rules.add_rule(RuleAction::Pin(pin.clone()), pin.when.as_ref(), origin, context)
        })?;

        compile_each("reserve", options.reserve.as_deref(), |reserve| {
            let origin = RuleOrigin::of(request.reserve.as_ref());
            let filter = combine_conjuncts(&rules.parse_filter(&reserve.filter, origin, context)?);
            rules.add_rule(RuleAction::Reserve(filter, reserve.clone()), reserve.when.as_ref(), origin, context)
        })?;

        compile_each("caps", options.caps.as_deref(), |cap| {
            let origin = RuleOrigin::of(request.caps.as_ref());
            let operand = metadata_operand(&cap.by, "by", context)?;
            rules.add_rule(RuleAction::Cap(operand, cap.clone()), cap.when.as_ref(), origin, context)
        })?;

        if let Some(name) = &options.exclude_own {
            let operand = metadata_operand(name, "exclude_own", context)?;
            if let ItemField::Attribute(attribute) = &operand.field {
                let comparison =
                    AttributeComparison { attribute: attribute.clone(), literal_type: AttributeType::User };
                rules.comparisons.push(comparison);
            }
            rules.owner_attribute = Some(operand);
        }
        rules.check_reference_counts()?;
        rules.options = options;
        Ok(rules)
    }

    /// Returns the store whose attributes the rules and the response have; see [`ItemFilter::selected_store`].
    pub fn selected_store(&self) -> Option<&str> {
        self.scan_filter.filter.selected_store()
    }

    /// Checks that `exclude_own`, if it is set, names an attribute of the type `user`. No other attribute can match the
    /// user, whom the pipeline knows only by pseudonym.
    ///
    /// # Errors
    /// `Conflict` for the field `exclude_own`.
    pub fn check_owner_attribute(&self, declared: &AttributeTypes) -> Result<()> {
        let (Some(name), Some(operand)) = (&self.options.exclude_own, &self.owner_attribute) else { return Ok(()) };
        if operand.field.value_type(declared) == Some(AttributeType::User) {
            return Ok(());
        }
        let message = format!(
            "exclude_own needs an item attribute of the type user; add `{name} = \"user\"` to [item_attributes] with \
             `docent schema apply`, and then write the items again"
        );
        Err(Error::new(ErrorKind::Conflict, message).with_field_prefix("exclude_own"))
    }

    /// Passes each text with which a rule compares an attribute of the type `user` through `replace`.
    ///
    /// # Errors
    /// The first error of `replace`, for the field `filter`.
    pub fn replace_user_ids(
        &mut self,
        declared: &AttributeTypes,
        replace: impl Fn(&str) -> Result<String>,
    ) -> Result<()> {
        let conjuncts = self.conjuncts.iter_mut().map(|conjunct| &mut conjunct.filter);
        let boosts = self.scan_filter.boosts.iter_mut().map(|(filter, _)| filter);
        let reserves = self.reserves.iter_mut().map(|(filter, _)| filter);
        let conditions = self.formula.iter_mut().flat_map(BoostFormula::conditions_mut);
        let held_back = self.conditional_rules.iter_mut().flat_map(ConditionalRule::expressions_mut);
        let filters = conjuncts.chain(boosts).chain(reserves).chain(conditions).chain(held_back);
        for filter in filters.chain([&mut self.scan_filter.filter]) {
            filter
                .replace_user_ids(declared, &replace)
                .map_err(|error| Error { field: Some("filter".to_owned()), ..error })?;
        }
        Ok(())
    }

    /// Parses a filter and records its comparisons.
    fn parse_filter(
        &mut self,
        text: &str,
        origin: RuleOrigin,
        context: ParseContext<'_>,
    ) -> Result<Vec<FilterConjunct>> {
        let parsed = parse(text, context)?;
        self.report_type_mismatch(parsed.type_mismatch, origin, "a filter")?;
        self.comparisons.extend(parsed.comparisons);
        Ok(parsed.conjuncts)
    }

    /// Turns a type mismatch into an error in a request, and into a warning in a scenario.
    pub(crate) fn report_type_mismatch(
        &mut self,
        mismatch: Option<Error>,
        origin: RuleOrigin,
        rule: &str,
    ) -> Result<()> {
        let Some(error) = mismatch else { return Ok(()) };
        match origin {
            RuleOrigin::Request => return Err(error),
            RuleOrigin::Scenario => self.warnings.push(format!("{rule} of the scenario, {}", error.message)),
        }
        Ok(())
    }
}

/// Where a rule was written.
#[derive(Clone, Copy)]
pub(crate) enum RuleOrigin {
    Request,
    Scenario,
}

impl RuleOrigin {
    /// Returns the origin of a setting, given the request's value for it.
    fn of<T>(request_value: Option<&T>) -> RuleOrigin {
        if request_value.is_some() { RuleOrigin::Request } else { RuleOrigin::Scenario }
    }
}

/// Calls `compile` with each rule of a list. An error names the entry, as in `boost[1].filter`.
fn compile_each<T>(field: &str, list: Option<&[T]>, mut compile: impl FnMut(&T) -> Result<()>) -> Result<()> {
    for (index, rule) in list.unwrap_or_default().iter().enumerate() {
        compile(rule).map_err(|error| error.with_field_prefix(&format!("{field}[{index}]")))?;
    }
    Ok(())
}

/// Resolves the name of a field that is read from item metadata, which popularity is not part of. An error names
/// `request_field`.
fn metadata_operand(name: &str, request_field: &str, context: ParseContext<'_>) -> Result<FieldOperand> {
    let operand = FieldOperand::from_name(name, context.attribute_types);
    if operand.field == ItemField::Popularity {
        return Err(Error::invalid(request_field, "popularity can only be filtered by"));
    }
    if matches!(operand.field, ItemField::UserAttribute(_)) {
        let message = format!("{name} is an attribute of the user; write `{name}` in backticks for an item attribute");
        return Err(Error::invalid(request_field, message));
    }
    Ok(operand)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::attribute::AttributeType;

    #[test]
    fn a_type_mismatch_is_an_error_in_a_request_and_a_warning_in_a_scenario() {
        let declared = [("price".to_owned(), AttributeType::Text)].into();
        let context = ParseContext { attribute_types: &declared, now_ms: 0 };
        let cheap = BusinessRules { filter: Some("price < 5".into()), ..BusinessRules::default() };
        let none = BusinessRules::default();
        assert_eq!(CompiledRules::new(&cheap, &none, context).unwrap_err().field.as_deref(), Some("filter"));
        let rules = CompiledRules::new(&none, &cheap, context).unwrap();
        assert_eq!((rules.warnings.len(), rules.conjuncts.len()), (1, 1));
    }
}
