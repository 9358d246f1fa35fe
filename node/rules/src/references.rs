//! Rules that refer to the user's attributes (`channel not in user.muted`), to the viewed item
//! (`price < item.price`) or to the user's history (`all(prerequisites) in history`).
//!
//! Rules are compiled before any of these is read. [`CompiledRules::resolve`] then replaces each such clause by an
//! ordinary one, so shards evaluate and cache it like any other. A comparison with a missing value is false, as it is
//! for an attribute that an item lacks.

use crate::conditions::ConditionalRule;
use crate::field::{FieldOperand, ItemField, MAX_LITERAL_BYTES, NumericValue, VIEWED_ITEM_PREFIX, split_tags};
use crate::filter::{FilterClause, ItemFilter, Predicate, ReferenceComparison};
use crate::formula::BoostFormula;
use crate::rules::CompiledRules;
use crate::value_kinds::ValueKind;
use docent_types::history_items::{HistoryItems, HistorySelector};
use docent_types::item::Item;
use docent_types::pseudonym::{STORED_PREFIX, parse_stored};
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::{Error, ErrorKind, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of clauses that name a user attribute, in all rules of a request. Each may become a list of
/// thousands of values, which is sent to every item shard.
pub const MAX_USER_CLAUSES: usize = 16;
/// The same limit for comparisons with the viewed item.
const MAX_VIEWED_ITEM_CLAUSES: usize = 16;
/// The same limit for the history, whose lists may be several times as long.
const MAX_HISTORY_CLAUSES: usize = 6;

/// A value that a rule names and that differs from request to request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleReference<'a> {
    /// `user.NAME`.
    UserAttribute(&'a str),
    /// `item.NAME`.
    ViewedItem(&'a str),
    History(&'a HistorySelector),
}

/// The values that [`CompiledRules::resolve`] inserts into the filters, boosts and reserves of a request.
#[derive(Clone, Copy)]
pub struct ReferenceValues<'a> {
    /// The user's attributes by name. An attribute that is missing equals nothing.
    pub attributes: &'a BTreeMap<String, String>,
    /// False if the user has opted out of personalization. Filters then still use the attributes, because they only
    /// remove items, as blocks do. Boosts and reserves see none.
    pub can_personalize: bool,
    pub viewed_item: Option<&'a Item>,
    /// A selector without an entry has no items.
    pub histories: &'a BTreeMap<HistorySelector, HistoryItems>,
    /// The item attributes that the schema declares.
    pub item_types: &'a AttributeTypes,
    /// Whether stored pseudonyms match only between attributes of the type `user`; see
    /// [`CompiledRules::reject_stored_pseudonyms`].
    pub hides_stored_pseudonyms: bool,
    /// Returns the pseudonym of a user id, for a comparison with an item attribute of the type `user`.
    pub pseudonymize: &'a dyn Fn(&str) -> Result<String>,
}

impl CompiledRules {
    /// Returns everything that any rule refers to.
    pub fn references(&self) -> BTreeSet<RuleReference<'_>> {
        let formula_fields = self.formula.iter().flat_map(BoostFormula::numeric_fields);
        self.all_clauses().flat_map(clause_references).chain(formula_fields.filter_map(field_reference)).collect()
    }

    /// Checks that no literal could spell out a stored pseudonym, which items keep when their attribute loses the type
    /// `user`. A restored copy stores those of its origin, and must not tell whom they stand for. Call this before
    /// [`CompiledRules::replace_user_ids`].
    ///
    /// # Errors
    /// `Invalid` for the field `filter`.
    pub fn reject_stored_pseudonyms(&self) -> Result<()> {
        for clause in self.all_clauses().filter(|clause| may_hold_pseudonyms(&clause.operand.field)) {
            let has_stored_form = match &clause.predicate {
                Predicate::TextIn(texts) | Predicate::OnlyTextIn(texts) | Predicate::Under(texts) => {
                    texts.iter().any(|text| parse_stored(text).is_some())
                }
                Predicate::StartsWith(prefix) => prefix.starts_with(STORED_PREFIX),
                _ => false,
            };
            if has_stored_form {
                let message = format!(
                    "a text that starts with {STORED_PREFIX} could be a stored pseudonym of another collection; name \
                     users by their ids, or by this collection's pseudonyms"
                );
                return Err(Error::invalid("filter", message));
            }
        }
        Ok(())
    }

    /// Returns the names of the user attributes that any rule reads.
    pub fn user_attribute_names(&self) -> BTreeSet<&str> {
        let names = self.references().into_iter().filter_map(|reference| match reference {
            RuleReference::UserAttribute(name) => Some(name),
            RuleReference::ViewedItem(_) | RuleReference::History(_) => None,
        });
        names.collect()
    }

    /// Returns true if a filter or its condition, as opposed to a boost or a reserve, reads the value.
    pub fn filter_reads(&self, reference: RuleReference<'_>) -> bool {
        let held_back = self.conditional_rules.iter().filter(|rule| rule.is_filter());
        let filters = held_back.flat_map(ConditionalRule::expressions).chain([&self.scan_filter.filter]);
        filters.flat_map(ItemFilter::clauses).flat_map(clause_references).any(|named| named == reference)
    }

    /// Returns true if a rule tests the value with `has` or gives it a `default`, and so expects requests without it.
    pub fn tests_presence_of(&self, reference: RuleReference<'_>) -> bool {
        let tests = self.all_clauses().filter(|clause| clause.predicate == Predicate::Exists);
        let mut fields = tests.map(|clause| &clause.operand.field).chain(&self.fields_with_default);
        fields.any(|field| field_reference(field) == Some(reference))
    }

    /// Returns true if `name` has the form `item.NAME`, and a rule reads that field of the viewed item.
    pub fn names_viewed_field(&self, name: &str) -> bool {
        let field_name = name.strip_prefix(VIEWED_ITEM_PREFIX);
        field_name.is_some_and(|field_name| self.references().contains(&RuleReference::ViewedItem(field_name)))
    }

    /// Returns these rules with values in place of the references, and without those whose condition is false.
    /// Their `warnings` are only those that this causes.
    ///
    /// # Errors
    /// Those of [`ReferenceValues::pseudonymize`], except `Invalid`: a value that is no user id matches no item.
    pub fn resolve(&self, values: ReferenceValues<'_>) -> Result<CompiledRules> {
        let mut rules = CompiledRules { warnings: Vec::new(), ..self.clone() };
        for clause in self.all_clauses() {
            rules.check_viewed_value_kind(clause, values);
        }

        let no_attributes = BTreeMap::new();
        let ranking_values =
            if values.can_personalize { values } else { ReferenceValues { attributes: &no_attributes, ..values } };
        rules.decide_conditions(values, ranking_values)?;

        let conjuncts = rules.conjuncts.iter_mut().map(|conjunct| &mut conjunct.filter);
        for filter in conjuncts.chain([&mut rules.scan_filter.filter]) {
            *filter = filter.replace_clauses(|clause| values.resolve_clause(clause))?;
        }

        let boosts = rules.scan_filter.boosts.iter_mut().map(|(filter, _)| filter);
        let conditions = rules.formula.iter_mut().flat_map(BoostFormula::conditions_mut);
        for filter in boosts.chain(conditions).chain(rules.reserves.iter_mut().map(|(filter, _)| filter)) {
            *filter = filter.replace_clauses(|clause| ranking_values.resolve_clause(clause))?;
        }
        for field in rules.formula.iter_mut().flat_map(BoostFormula::numeric_fields_mut) {
            let Some(reference) = field_reference(field) else { continue };
            let text = ranking_values.whole_text(reference);
            // A longer text is no number, time or place, and need not be sent to the shards.
            *field = ItemField::Literal(if text.len() <= MAX_LITERAL_BYTES { text } else { String::new() });
        }
        Ok(rules)
    }

    /// Warns if the viewed item has a value that `clause` cannot compare with.
    fn check_viewed_value_kind(&mut self, clause: &FilterClause, values: ReferenceValues<'_>) {
        let Predicate::ViewedItem(viewed, comparison) = &clause.predicate else { return };
        let text = values.whole_text(RuleReference::ViewedItem(&viewed.name));
        let expected = match (*comparison, ValueKind::classify(&text, NumericValue::parse(&text))) {
            (_, ValueKind::Empty) => return,
            (ReferenceComparison::Compare(_), ValueKind::Date) => {
                self.expect_times_in(&clause.operand.field);
                return;
            }
            (ReferenceComparison::Compare(_), ValueKind::Bit | ValueKind::SmallNumber | ValueKind::LargeNumber) => {
                return;
            }
            (ReferenceComparison::Compare(_), _) => "a number or a time",
            (ReferenceComparison::Distance(..), kind) if kind != ValueKind::Location => "a latitude and longitude",
            _ => return,
        };
        self.warnings.push(format!("item.{} equals nothing: the viewed item's value is not {expected}", viewed.name));
    }

    /// Corrects the parser, which must assume that an undeclared attribute in `start > item.start` holds numbers.
    fn expect_times_in(&mut self, field: &ItemField) {
        let ItemField::Attribute(name) = field else { return };
        for comparison in &mut self.comparisons {
            if comparison.attribute == *name && comparison.literal_type == AttributeType::Number {
                comparison.literal_type = AttributeType::Time;
            }
        }
    }

    pub(crate) fn check_reference_counts(&self) -> Result<()> {
        self.check_clause_count("user attributes", MAX_USER_CLAUSES, |clause| {
            clause_references(clause).any(|reference| matches!(reference, RuleReference::UserAttribute(_)))
        })?;
        self.check_clause_count("the viewed item", MAX_VIEWED_ITEM_CLAUSES, |clause| {
            matches!(clause.predicate, Predicate::ViewedItem(..))
        })?;
        self.check_clause_count("the history", MAX_HISTORY_CLAUSES, |clause| {
            matches!(clause.predicate, Predicate::History(..))
        })
    }

    fn check_clause_count(&self, subject: &str, limit: usize, is_counted: fn(&FilterClause) -> bool) -> Result<()> {
        let count = self.all_clauses().filter(|clause| is_counted(clause)).count();
        if count > limit {
            let message = format!("the rules have {count} comparisons with {subject}; at most {limit}");
            return Err(Error::invalid("filter", message));
        }
        Ok(())
    }

    fn all_clauses(&self) -> impl Iterator<Item = &FilterClause> {
        let boosts = self.scan_filter.boosts.iter().map(|(filter, _)| filter);
        let reserves = self.reserves.iter().map(|(filter, _)| filter);
        let held_back = self.conditional_rules.iter().flat_map(ConditionalRule::expressions);
        let filters = boosts.chain(reserves).chain(held_back).chain([&self.scan_filter.filter]);
        filters.flat_map(ItemFilter::clauses).chain(self.formula.iter().flat_map(BoostFormula::clauses))
    }
}

fn field_reference(field: &ItemField) -> Option<RuleReference<'_>> {
    match field {
        ItemField::UserAttribute(name) => Some(RuleReference::UserAttribute(name)),
        ItemField::ViewedItem(name) => Some(RuleReference::ViewedItem(name)),
        _ => None,
    }
}

fn right_reference(clause: &FilterClause) -> Option<(RuleReference<'_>, ReferenceComparison)> {
    match &clause.predicate {
        Predicate::User(name, comparison) => Some((RuleReference::UserAttribute(name), *comparison)),
        Predicate::ViewedItem(value, comparison) => Some((RuleReference::ViewedItem(&value.name), *comparison)),
        Predicate::History(selector, comparison) => Some((RuleReference::History(selector), *comparison)),
        _ => None,
    }
}

fn may_hold_pseudonyms(field: &ItemField) -> bool {
    matches!(field, ItemField::Attribute(_) | ItemField::ViewedItem(_))
}

fn clause_references(clause: &FilterClause) -> impl Iterator<Item = RuleReference<'_>> {
    field_reference(&clause.operand.field).into_iter().chain(right_reference(clause).map(|(reference, _)| reference))
}

impl ReferenceValues<'_> {
    /// Returns an equivalent of `clause` that has no reference.
    pub(crate) fn resolve_clause(&self, clause: &FilterClause) -> Result<ItemFilter> {
        let operand = clause.operand.clone();
        let predicate = self.resolve_predicate(clause)?;
        let texts = match (&clause.operand.field, field_reference(&clause.operand.field)) {
            (_, Some(reference)) => self.texts(reference),
            (ItemField::Literal(text), None) => BTreeSet::from([text.clone()]),
            (_, None) => return Ok(ItemFilter::new(operand, predicate)),
        };
        // A stored filter may mean an attribute that is called `item.NAME`. In any other catalog, no item passes.
        if let ItemField::ViewedItem(name) = &clause.operand.field
            && texts.is_empty()
        {
            let field = ItemField::Attribute(format!("{VIEWED_ITEM_PREFIX}{name}"));
            return Ok(ItemFilter::new(FieldOperand { field, is_tags: operand.is_tags }, predicate));
        }
        let is_true = FilterClause { operand, predicate }.matches_values(texts.iter().map(String::as_str));
        let no_item = ItemFilter::from_item_ids([]);
        Ok(if is_true { !no_item } else { no_item })
    }

    fn resolve_predicate(&self, clause: &FilterClause) -> Result<Predicate> {
        let Some((reference, comparison)) = right_reference(clause) else { return Ok(clause.predicate.clone()) };
        let field = &clause.operand.field;
        Ok(match (comparison, NumericValue::parse(&self.whole_text(reference))) {
            (ReferenceComparison::TextIn, _) => Predicate::TextIn(self.texts_as_stored_in(field, reference)?),
            (ReferenceComparison::OnlyTextIn, _) => Predicate::OnlyTextIn(self.texts_as_stored_in(field, reference)?),
            (ReferenceComparison::NumberIn, _) => Predicate::NumberIn(self.sorted_numbers(reference)),
            (ReferenceComparison::Compare(operator), NumericValue::Number(number)) => match &clause.predicate {
                Predicate::ViewedItem(value, _) => Predicate::Compare(operator, number * value.factor + value.offset),
                _ => Predicate::Compare(operator, number),
            },
            (ReferenceComparison::Distance(operator, km), NumericValue::Location(from)) => {
                Predicate::Distance(from, operator, km)
            }
            (ReferenceComparison::Compare(_) | ReferenceComparison::Distance(..), _) => {
                Predicate::TextIn(BTreeSet::new())
            }
        })
    }

    /// Returns a value without splitting it into tags, or the empty text if it is missing.
    fn whole_text(&self, reference: RuleReference<'_>) -> String {
        match (reference, self.viewed_item) {
            (RuleReference::UserAttribute(name), _) => self.attributes.get(name).cloned().unwrap_or_default(),
            (RuleReference::ViewedItem(name), Some(item)) => {
                ItemField::from_name(name).text_values(item).pop().unwrap_or_default().into_owned()
            }
            (RuleReference::ViewedItem(_), None) | (RuleReference::History(_), _) => String::new(),
        }
    }

    /// Returns the texts that equal a value.
    fn texts(&self, reference: RuleReference<'_>) -> BTreeSet<String> {
        match reference {
            RuleReference::History(selector) => {
                let items = self.histories.get(selector);
                items.into_iter().flat_map(|items| &items.ids).map(ToString::to_string).collect()
            }
            RuleReference::ViewedItem(name) if ItemField::from_name(name).value_type(self.item_types).is_some() => {
                let operand = FieldOperand::from_name(name, self.item_types);
                self.viewed_item.map(|item| operand.values(item)).unwrap_or_default()
            }
            // Without a type, these are the tags, and the whole text unless that is too long to equal an item's value.
            RuleReference::ViewedItem(_) | RuleReference::UserAttribute(_) => {
                let text = self.whole_text(reference);
                let whole_text = (1..=MAX_LITERAL_BYTES).contains(&text.len()).then_some(text.as_str());
                split_tags(&text).chain(whole_text).map(str::to_owned).collect()
            }
        }
    }

    /// Returns true if one side may hold a stored pseudonym, and the other a text that a client has chosen.
    fn may_compare_pseudonym_with_text(&self, field: &ItemField, reference: RuleReference<'_>) -> bool {
        let RuleReference::ViewedItem(name) = reference else { return may_hold_pseudonyms(field) };
        let viewed_field = ItemField::from_name(name);
        let sides = [field, &viewed_field];
        sides.into_iter().any(may_hold_pseudonyms)
            && sides.iter().any(|side| side.value_type(self.item_types) != Some(AttributeType::User))
    }

    /// Returns the texts to compare with those of `field`. Items store user ids as pseudonyms, and users do not.
    fn texts_as_stored_in(&self, field: &ItemField, reference: RuleReference<'_>) -> Result<BTreeSet<String>> {
        let mut texts = self.texts(reference);
        let holds_pseudonyms = field.value_type(self.item_types) == Some(AttributeType::User);
        if !holds_pseudonyms || !matches!(reference, RuleReference::UserAttribute(_)) {
            if self.hides_stored_pseudonyms && self.may_compare_pseudonym_with_text(field, reference) {
                texts.retain(|text| parse_stored(text).is_none());
            }
            return Ok(texts);
        }
        let mut pseudonyms = BTreeSet::new();
        for user_id in &texts {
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

    /// Returns the numbers and times of a value. A list of numbers is stored with commas, and one of tags with `|`.
    fn sorted_numbers(&self, reference: RuleReference<'_>) -> Vec<f64> {
        let mut numbers = Vec::new();
        for text in self.texts(reference).iter().flat_map(|value| value.split(',')) {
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
    use docent_types::rules::{Boost, BusinessRules};

    fn to_map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    /// Returns whether a video passes the text as a filter, and whether it passes it as a boost.
    fn verdicts(text: &str, can_personalize: bool) -> [bool; 2] {
        let item_types =
            [("price".to_owned(), AttributeType::Number), ("owner".to_owned(), AttributeType::User)].into();
        let boost = Some(vec![Boost { filter: text.into(), factor: 2.0, when: None }]);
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
        let viewed = Item {
            categories: vec!["music".to_owned(), "live".to_owned()],
            attributes: to_map(&[
                ("price", "10"),
                ("channel", "loud"),
                ("owner", "#bob"),
                ("studio", "52.5,13.4"),
                ("shot on", "2026-01-10"),
                ("sequels", "i1|i2"),
            ]),
            ..Item::stub(ItemId::new("i0").unwrap())
        };
        let liked = HistoryItems::bounded(["a", "b"].map(|id| ItemId::new(id).unwrap()));
        let histories = BTreeMap::from([(HistorySelector::default(), liked)]);
        let values = ReferenceValues {
            viewed_item: Some(&viewed),
            histories: &histories,
            attributes: &attributes,
            can_personalize,
            item_types: &item_types,
            hides_stored_pseudonyms: false,
            pseudonymize: &pseudonymize,
        };
        let rules = CompiledRules::new(&request, &BusinessRules::default(), context).unwrap().resolve(values).unwrap();
        assert!(rules.references().is_empty(), "{text}");

        let attributes = to_map(&[
            ("language", "de"),
            ("channel", "loud"),
            ("price", "9.50"),
            ("owner", "#bob"),
            ("studio", "52.4,13.1"),
            ("user.language", "fr"),
            ("item.colour", "red"),
            ("shot on", "2026-01-05"),
            ("needs", "a|b"),
            ("follows", "a|c"),
            ("blank", ""),
        ]);
        let video = Item { attributes, categories: vec!["music".to_owned()], ..Item::stub(ItemId::new("i1").unwrap()) };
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
    fn each_comparison_with_the_viewed_item_or_the_history_allows_matching_items_and_rejects_others() {
        for (allows, rejects) in [
            ("price < item.price", "price == item.price"),
            ("price > item.price * 0.9", "price > 0.9 * item.price + 1"),
            ("`shot on` > item.`shot on` - 1w", "`shot on` > item.`shot on` - 2d"),
            ("channel == item.channel and owner == item.owner", "owner != item.owner"),
            ("category in item.categories", "category != item.category"),
            ("id in item.sequels", "id == item.id"),
            ("distance(studio, item.studio) < 30km", "distance(studio, item.studio) < 10km"),
            ("item.category == 'live' and item.owner in user.muted", "item.price > user.`age group`"),
            ("not has(item.language)", "language == item.language"),
            ("item.colour == 'red'", "item.colour == 'blue'"),
            ("id not in history and follows in history", "id in history"),
            ("all(needs) in history", "all(follows) in history"),
            ("all(missing) in history and all(blank) in history", "all(needs) in history('complete')"),
            ("'a' in history", "'c' in history"),
            ("all(channel) in user.muted", "all(needs) in user.muted"),
            ("all(user.muted) in ['bob', 'loud']", "all(user.muted) in ['bob']"),
        ] {
            assert_eq!(verdicts(allows, true), [true, true], "{allows}");
            assert_eq!(verdicts(rejects, true), [false, false], "{rejects}");
        }
    }

    fn compile_boost(text: &str) -> Result<CompiledRules> {
        let boost = Some(vec![Boost { filter: text.into(), factor: 2.0, when: None }]);
        let request = BusinessRules { boost, ..BusinessRules::default() };
        let context = ParseContext { attribute_types: &AttributeTypes::new(), now_ms: 0 };
        CompiledRules::new(&request, &BusinessRules::default(), context)
    }

    #[test]
    fn the_number_of_comparisons_with_the_history_is_limited() {
        assert!(compile_boost(&["id in history"; MAX_HISTORY_CLAUSES].join(" or ")).is_ok());
        assert!(compile_boost(&["id in history"; MAX_HISTORY_CLAUSES + 1].join(" or ")).is_err());
    }

    #[test]
    fn after_an_opt_out_only_filters_read_the_attributes() {
        assert_eq!(verdicts("channel in user.muted", false), [true, false]);
    }
}
