//! A query's steering merged with its scenario's, and compiled.
//!
//! Both filters hold, so that no query can bring back what a scenario rules out. Every other setting of the query replaces
//! the scenario's.

use crate::field::{FieldOperand, ItemField};
use crate::filter::ScanFilter;
use crate::grammar::{FilterConjunct, ParseContext, combine_conjuncts, parse};
use crate::rerank::RerankOptions;
use crate::value_kinds::AttributeComparison;
use docent_types::rules::{BusinessRules, Cap, Pin};
use docent_types::{Error, Result};

/// The steering of one query; see [`BusinessRules`] for the settings.
#[derive(Clone, Debug, Default)]
pub struct CompiledRules {
    pub n: Option<u32>,
    /// The parts of `selection.filter`, for explanations.
    pub conjuncts: Vec<FilterConjunct>,
    pub scan_filter: ScanFilter,
    /// The comparisons of attributes in the filters and boosts, to be checked against the values that shards hold.
    pub comparisons: Vec<AttributeComparison>,
    pub pins: Vec<Pin>,
    pub caps: Vec<(FieldOperand, Cap)>,
    pub rerank_options: RerankOptions,
    /// The attribute that names an item's owner.
    pub owner_attribute: Option<FieldOperand>,
    pub include_seen: Option<bool>,
    pub backfill: Option<bool>,
    /// Comparisons of the scenario that a later change of the schema contradicts. They must not take a shop's lists down.
    pub warnings: Vec<String>,
}

impl CompiledRules {
    /// Compiles a query's steering over the defaults of its scenario.
    ///
    /// # Errors
    /// `Invalid`, naming the field: `boost[1].filter`.
    pub fn new(query: &BusinessRules, scenario: &BusinessRules, context: ParseContext<'_>) -> Result<CompiledRules> {
        query.validate()?;
        let mut rules = CompiledRules {
            n: query.n.or(scenario.n),
            rerank_options: RerankOptions::new(query, scenario),
            pins: query.pins.as_ref().or(scenario.pins.as_ref()).cloned().unwrap_or_default(),
            include_seen: query.include_seen.or(scenario.include_seen),
            backfill: query.backfill.or(scenario.backfill),
            ..CompiledRules::default()
        };
        let mut read = |text: &str, is_stored: bool| {
            let parsed = parse(text, context)?;
            match parsed.type_mismatch {
                Some(error) if is_stored => rules.warnings.push(format!("a filter of the scenario, {}", error.message)),
                Some(error) => return Err(error),
                None => {}
            }
            rules.comparisons.extend(parsed.comparisons);
            Ok(parsed.conjuncts)
        };
        for (text, is_stored) in [(&scenario.filter, true), (&query.filter, false)] {
            if let Some(text) = text.as_ref().filter(|text| !text.trim().is_empty()) {
                rules.conjuncts.extend(read(text, is_stored)?);
            }
        }
        rules.scan_filter.filter = combine_conjuncts(&rules.conjuncts);
        for (i, boost) in query.boost.as_ref().or(scenario.boost.as_ref()).into_iter().flatten().enumerate() {
            let conjuncts = read(&boost.filter, query.boost.is_none())
                .map_err(|error| error.with_field_prefix(&format!("boost[{i}]")))?;
            rules.scan_filter.boosts.push((combine_conjuncts(&conjuncts), boost.factor as f32));
        }
        let stored = |name: &str, field: String| match FieldOperand::from_name(name, context.attribute_types) {
            FieldOperand { field: ItemField::Popularity, .. } => {
                Err(Error::invalid(field, "popularity can only be filtered by"))
            }
            operand => Ok(operand),
        };
        for (i, cap) in query.caps.as_ref().or(scenario.caps.as_ref()).into_iter().flatten().enumerate() {
            rules.caps.push((stored(&cap.by, format!("caps[{i}].by"))?, cap.clone()));
        }
        let owner = query.exclude_own.as_ref().or(scenario.exclude_own.as_ref());
        rules.owner_attribute = owner.map(|name| stored(name, "exclude_own".to_owned())).transpose()?;
        Ok(rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::attribute::AttributeType;

    #[test]
    fn a_type_that_changed_fails_a_query_but_only_warns_of_a_scenario() {
        let declared = [("price".to_owned(), AttributeType::Text)].into();
        let context = ParseContext { attribute_types: &declared, now_ms: 0 };
        let (cheap, none) =
            (BusinessRules { filter: Some("price < 5".into()), ..BusinessRules::default() }, BusinessRules::default());
        assert_eq!(CompiledRules::new(&cheap, &none, context).unwrap_err().field.as_deref(), Some("filter"));
        let rules = CompiledRules::new(&none, &cheap, context).unwrap();
        assert_eq!((rules.warnings.len(), rules.conjuncts.len()), (1, 1));
    }
}
