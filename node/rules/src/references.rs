//! Rules that name the attributes of the request's user, as in `channel not in user.muted` (decision 0072).
//!
//! Rules are compiled before the user is read. [`CompiledRules::for_user`] then replaces each such clause by an
//! ordinary one, so shards evaluate and cache it like any other. A comparison with an attribute that the user lacks is
//! false, as it is for an attribute that an item lacks.

use crate::field::{ItemField, MAX_LITERAL_BYTES, NumericValue, split_tags};
use crate::filter::{FilterClause, ItemFilter, Predicate, ReferenceComparison};
use crate::rules::CompiledRules;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::{Error, ErrorKind, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of clauses that name a user attribute, in all rules of a request. Each may become a list of
/// thousands of values, which is sent to every item shard.
pub const MAX_USER_CLAUSES: usize = 16;

/// What [`CompiledRules::for_user`] needs to know about the user of a request, in order to replace each `user.NAME` in
/// the filters, boosts and reserves by that user's value.
#[derive(Clone, Copy)]
pub struct ReferenceValues<'a> {
    /// The user's attributes by name. An attribute that is missing equals nothing.
    pub attributes: &'a BTreeMap<String, String>,
    /// False if the user has opted out of personalization. Filters then still use the attributes, because they only
    /// remove items, as blocks do. Boosts and reserves see none.
    pub can_personalize: bool,
    /// The item attributes that the schema declares.
    pub item_types: &'a AttributeTypes,
    /// Returns the pseudonym of a user id, for a comparison with an item attribute of the type `user`.
    pub pseudonymize: &'a dyn Fn(&str) -> Result<String>,
}

impl CompiledRules {
    /// Returns the names of the user attributes that any rule reads.
    pub fn user_attribute_names(&self) -> BTreeSet<&str> {
        self.all_clauses().flat_map(named_attributes).collect()
    }

    /// Returns true if the filter, as opposed to a boost or a reserve, reads a user attribute.
    pub fn filter_reads_user(&self) -> bool {
        self.scan_filter.filter.clauses().flat_map(named_attributes).next().is_some()
    }

    /// Returns true if a rule has the clause `has(user.NAME)`, which shows that it expects users without the attribute.
    pub fn tests_presence_of(&self, name: &str) -> bool {
        self.all_clauses()
            .any(|clause| clause.predicate == Predicate::Exists && named_attributes(clause).any(|named| named == name))
    }

    /// Returns these rules with the user's values in place of the attributes.
    ///
    /// # Errors
    /// Those of [`ReferenceValues::pseudonymize`], except `Invalid`: a value that is no user id matches no item.
    pub fn for_user(&self, user: ReferenceValues<'_>) -> Result<CompiledRules> {
        let mut rules = self.clone();
        let conjuncts = rules.conjuncts.iter_mut().map(|conjunct| &mut conjunct.filter);
        for filter in conjuncts.chain([&mut rules.scan_filter.filter]) {
            *filter = filter.replace_clauses(|clause| user.resolve_clause(clause))?;
        }

        let no_attributes = BTreeMap::new();
        let user = if user.can_personalize { user } else { ReferenceValues { attributes: &no_attributes, ..user } };
        let boosts = rules.scan_filter.boosts.iter_mut().map(|(filter, _)| filter);
        for filter in boosts.chain(rules.reserves.iter_mut().map(|(filter, _)| filter)) {
            *filter = filter.replace_clauses(|clause| user.resolve_clause(clause))?;
        }
        Ok(rules)
    }

    pub(crate) fn check_user_clause_count(&self) -> Result<()> {
        let count = self.all_clauses().filter(|clause| named_attributes(clause).next().is_some()).count();
        if count > MAX_USER_CLAUSES {
            let message =
                format!("the rules have {count} comparisons with user attributes; at most {MAX_USER_CLAUSES}");
            return Err(Error::invalid("filter", message));
        }
        Ok(())
    }

    fn all_clauses(&self) -> impl Iterator<Item = &FilterClause> {
        let boosts = self.scan_filter.boosts.iter().map(|(filter, _)| filter);
        let reserves = self.reserves.iter().map(|(filter, _)| filter);
        boosts.chain(reserves).chain([&self.scan_filter.filter]).flat_map(ItemFilter::clauses)
    }
}

/// Returns the user attributes on both sides of a clause.
fn named_attributes(clause: &FilterClause) -> impl Iterator<Item = &str> {
    let left = if let ItemField::UserAttribute(name) = &clause.operand.field { Some(name.as_str()) } else { None };
    let right = if let Predicate::User(name, _) = &clause.predicate { Some(name.as_str()) } else { None };
    left.into_iter().chain(right)
}

impl ReferenceValues<'_> {
    /// Returns an equivalent of `clause` that names no user attribute.
    fn resolve_clause(&self, clause: &FilterClause) -> Result<ItemFilter> {
        let predicate = match &clause.predicate {
            Predicate::User(name, comparison) => self.resolve_predicate(&clause.operand.field, name, *comparison)?,
            other => other.clone(),
        };
        let ItemField::UserAttribute(name) = &clause.operand.field else {
            return Ok(ItemFilter::new(clause.operand.clone(), predicate));
        };
        let is_true = self.values(name).any(|value| predicate.matches(value, NumericValue::parse(value)));
        let no_item = ItemFilter::from_item_ids([]);
        Ok(if is_true { !no_item } else { no_item })
    }

    /// Returns the predicate that compares the values of `field` with the user's attribute `name`.
    fn resolve_predicate(&self, field: &ItemField, name: &str, comparison: ReferenceComparison) -> Result<Predicate> {
        let whole_value = self.attributes.get(name).map_or(NumericValue::None, |text| NumericValue::parse(text));
        Ok(match (comparison, whole_value) {
            (ReferenceComparison::TextIn, _) if field.value_type(self.item_types) == Some(AttributeType::User) => {
                Predicate::TextIn(self.pseudonyms(name)?)
            }
            (ReferenceComparison::TextIn, _) => Predicate::TextIn(self.values(name).map(str::to_owned).collect()),
            (ReferenceComparison::NumberIn, _) => Predicate::NumberIn(self.sorted_numbers(name)),
            (ReferenceComparison::Compare(operator), NumericValue::Number(bound)) => {
                Predicate::Compare(operator, bound)
            }
            (ReferenceComparison::Distance(operator, km), NumericValue::Location(from)) => {
                Predicate::Distance(from, operator, km)
            }
            (ReferenceComparison::Compare(_) | ReferenceComparison::Distance(..), _) => {
                Predicate::TextIn(BTreeSet::new())
            }
        })
    }

    /// Returns the tags of an attribute, and its whole text unless that is too long to equal an item's value.
    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let text = self.attributes.get(name).map_or("", String::as_str);
        let whole_text = (1..=MAX_LITERAL_BYTES).contains(&text.len()).then_some(text);
        split_tags(text).chain(whole_text)
    }

    fn pseudonyms(&self, name: &str) -> Result<BTreeSet<String>> {
        let mut pseudonyms = BTreeSet::new();
        for user_id in self.values(name) {
            match (self.pseudonymize)(user_id) {
                Ok(pseudonym) => {
                    pseudonyms.insert(pseudonym);
                }
                Err(error) if error.kind == ErrorKind::Invalid => {}
                Err(error) => return Err(error),
            }
        }
        Ok(pseudonyms)
    }

    /// Returns the numbers and times of an attribute. A list of numbers is stored with commas, and one of tags with `|`.
    fn sorted_numbers(&self, name: &str) -> Vec<f64> {
        let mut numbers = Vec::new();
        for text in self.values(name).flat_map(|value| value.split(',')) {
            if let NumericValue::Number(number) = NumericValue::parse(text) {
                numbers.push(number);
            }
        }
        numbers.sort_by(f64::total_cmp);
        numbers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::ParseContext;
    use docent_types::ItemId;
    use docent_types::item::Item;
    use docent_types::rules::{Boost, BusinessRules};

    fn to_map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns whether a video passes the text as a filter, and whether it passes it as a boost.
    fn verdicts(text: &str, can_personalize: bool) -> [bool; 2] {
        let item_types =
            [("price".to_owned(), AttributeType::Number), ("owner".to_owned(), AttributeType::User)].into();
        let boost = Some(vec![Boost { filter: text.into(), factor: 2.0 }]);
        let request = BusinessRules { filter: Some(text.into()), boost, ..BusinessRules::default() };
        let context = ParseContext { attribute_types: &item_types, now_ms: 0 };
        let attributes = to_map(&[
            ("language", "de"),
            ("muted", "loud|bob"),
            ("prices", "3,9.5"),
            ("age group", "30"),
            ("home", "52.5,13.4"),
        ]);
        let pseudonymize = |id: &str| -> Result<String> { Ok(format!("#{id}")) };
        let user = ReferenceValues {
            attributes: &attributes,
            can_personalize,
            item_types: &item_types,
            pseudonymize: &pseudonymize,
        };
        let rules = CompiledRules::new(&request, &BusinessRules::default(), context).unwrap().for_user(user).unwrap();
        assert!(rules.user_attribute_names().is_empty(), "{text}");

        let attributes = to_map(&[
            ("language", "de"),
            ("channel", "loud"),
            ("price", "9.50"),
            ("owner", "#bob"),
            ("studio", "52.4,13.1"),
            ("user.language", "fr"),
        ]);
        let video = Item { attributes, ..Item::stub(ItemId::new("i1").unwrap()) };
        [&rules.scan_filter.filter, &rules.scan_filter.boosts[0].0].map(|filter| filter.allows(&video, 0.0))
    }

    #[test]
    fn each_comparison_with_a_user_attribute_allows_matching_items_and_rejects_others() {
        for (allows, rejects) in [
            ("language == user.language", "language != user.language"),
            ("channel in user.muted", "channel not in user.muted"),
            ("owner in user.muted", "owner == user.language"),
            ("price in user.prices", "price == user.`age group`"),
            ("price < user.`age group`", "price < user.language"),
            ("distance(studio, user.home) < 30km", "distance(studio, user.home) < 10km"),
            ("user.muted == 'bob' and user.`age group` >= 18", "user.language == 'fr'"),
            ("`user.language` == 'fr'", "`user.language` == user.language"),
            ("channel not in user.missing", "channel == user.missing"),
            ("not has(user.missing)", "not has(user.muted)"),
        ] {
            assert_eq!(verdicts(allows, true), [true, true], "{allows}");
            assert_eq!(verdicts(rejects, true), [false, false], "{rejects}");
        }
    }

    #[test]
    fn after_an_opt_out_only_filters_read_the_attributes() {
        assert_eq!(verdicts("channel in user.muted", false), [true, false]);
    }
}
