//! Lets a rule name a product where it compares an item's id. The rules must have been resolved, because those that
//! still wait for their condition are left out.

use crate::field::{FieldOperand, ItemField};
use crate::filter::{FilterClause, ItemFilter, Predicate};
use crate::formula::BoostFormula;
use crate::rules::CompiledRules;
use docent_types::ItemId;
use docent_types::product::VariantsByProduct;
use std::collections::BTreeSet;
use std::convert::Infallible;

impl CompiledRules {
    /// Returns the ids that are pinned, or that an item's id is compared with.
    pub fn named_item_ids(&self) -> BTreeSet<ItemId> {
        let boosts = self.scan_filter.boosts.iter().map(|(filter, _)| filter);
        let reserves = self.reserves.iter().map(|(filter, _)| filter);
        let conditions = self.formula.iter().flat_map(BoostFormula::conditions);
        let filters = boosts.chain(reserves).chain(conditions).chain([&self.scan_filter.filter]);
        let mut ids: BTreeSet<ItemId> = filters.flat_map(ItemFilter::clauses).flat_map(compared_ids).collect();
        ids.extend(self.pins.iter().map(|pin| pin.item_id.clone()));
        ids
    }

    /// Makes each comparison with the id of one of `products` also hold for the items that have that id in `attribute`.
    pub fn extend_to_variants(&mut self, attribute: &str, products: &VariantsByProduct) {
        let conjuncts = self.conjuncts.iter_mut().map(|conjunct| &mut conjunct.filter);
        let boosts = self.scan_filter.boosts.iter_mut().map(|(filter, _)| filter);
        let reserves = self.reserves.iter_mut().map(|(filter, _)| filter);
        let conditions = self.formula.iter_mut().flat_map(BoostFormula::conditions_mut);
        let filters = conjuncts.chain(boosts).chain(reserves).chain(conditions);
        for filter in filters.chain([&mut self.scan_filter.filter]) {
            let Ok(extended) =
                filter.replace_clauses(|clause| Ok::<_, Infallible>(extend_clause(clause, attribute, products)));
            *filter = extended;
        }
    }
}

fn compared_ids(clause: &FilterClause) -> Vec<ItemId> {
    match (&clause.operand.field, &clause.predicate) {
        (ItemField::Id, Predicate::TextIn(texts)) => texts.iter().filter_map(|text| ItemId::new(text).ok()).collect(),
        _ => Vec::new(),
    }
}

fn extend_clause(clause: &FilterClause, attribute: &str, products: &VariantsByProduct) -> ItemFilter {
    let original = ItemFilter::new(clause.operand.clone(), clause.predicate.clone());
    let product_ids: BTreeSet<String> =
        compared_ids(clause).into_iter().filter(|id| products.contains_key(id)).map(String::from).collect();
    if product_ids.is_empty() {
        return original;
    }
    let operand = FieldOperand { field: ItemField::Attribute(attribute.to_owned()), is_tags: false };
    original | ItemFilter::new(operand, Predicate::TextIn(product_ids))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::ParseContext;
    use docent_types::rules::BusinessRules;
    use docent_types::schema::AttributeTypes;

    fn compile(filter: &str) -> CompiledRules {
        let context = ParseContext { attribute_types: &AttributeTypes::default(), now_ms: 0 };
        let rules = BusinessRules { filter: Some(filter.into()), ..BusinessRules::default() };
        CompiledRules::new(&rules, &BusinessRules::default(), context).unwrap()
    }

    #[test]
    fn a_filter_that_excludes_a_product_excludes_its_variants() {
        let [bag, red_bag, mug] = ["bag", "bag-red", "mug"].map(|id| ItemId::new(id).unwrap());
        let mut rules = compile(r#"not (id == "bag" or id == "mug")"#);
        assert_eq!(rules.named_item_ids(), BTreeSet::from([bag.clone(), mug]));
        rules.extend_to_variants("style", &[(bag, vec![red_bag])].into());
        let expected = compile(r#"not ((id == "bag" or style == "bag") or id == "mug")"#);
        assert_eq!(rules.scan_filter.filter, expected.scan_filter.filter);
    }
}
