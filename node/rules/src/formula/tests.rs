//! Tests formulas from their text to an item's factor.

use super::*;
use crate::grammar::ParseContext;
use crate::references::{ReferenceValues, RuleReference};
use crate::rules::CompiledRules;
use docent_types::rules::BusinessRules;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::{ItemId, Result};

fn item_types() -> AttributeTypes {
    let types = [("price", AttributeType::Number), ("on_sale", AttributeType::Flag), ("seller", AttributeType::User)];
    types.map(|(name, attribute_type)| (name.to_owned(), attribute_type)).into()
}

fn with_formula(text: &str) -> BusinessRules {
    BusinessRules { boost_formula: Some(text.to_owned()), ..BusinessRules::default() }
}

fn compile(text: &str) -> Result<CompiledRules> {
    let context = ParseContext { attribute_types: &item_types(), now_ms: 0 };
    CompiledRules::new(&with_formula(text), &BusinessRules::default(), context)
}

fn to_map(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
    entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// Returns the factor of an item that costs 8, has 3 likes and was published 14 days ago.
fn factor(text: &str, can_personalize: bool) -> Option<f32> {
    let stub = Item::stub(ItemId::new("i1").unwrap());
    let viewed = Item { attributes: to_map(&[("price", "10")]), ..stub.clone() };
    let pseudonymize = |id: &str| -> Result<String> { Ok(format!("#{id}")) };
    let values = ReferenceValues {
        attributes: &to_map(&[("budget", "16"), ("home", "1,0"), ("brands", "Leaf|Bean")]),
        can_personalize,
        viewed_item: Some(&viewed),
        histories: &BTreeMap::new(),
        item_types: &item_types(),
        hides_stored_pseudonyms: false,
        pseudonymize: &pseudonymize,
    };
    let mut rules = compile(text).unwrap();
    rules.replace_user_ids(&item_types(), pseudonymize).unwrap();
    let rules = rules.resolve(values).unwrap();
    assert!(rules.references().is_empty(), "{text}");
    let attributes = [("price", "8"), ("brand", "Leaf"), ("depot", "0,0"), ("age", "6"), ("seller", "#ann")];
    let item = Item { attributes: to_map(&attributes), published_ms: Some(0), ..stub };
    rules.formula.unwrap().factor(&item, 3.0, 14 * MS_PER_DAY as i64)
}

#[test]
fn each_operation_computes_what_the_guide_says() {
    for (text, expected) in [
        ("1 + price * 2", 17.0),
        (" (1+price)*2 ", 18.0),
        ("price -2 - 1", 5.0),
        ("price / 4 / 2", 1.0),
        ("1 - -price", 9.0),
        ("min(price, 9, 5) + MAX(popularity, age)", 11.0),
        ("log(price) / log(2)", 3.0),
        ("sqrt(abs(-2 * price)) + pow(price, 2)", 68.0),
        ("age(published)", 14.0),
        ("decay(age(published), 1w)", 0.25),
        ("decay(price - item.price, 2)", 0.5),
        ("distance(depot, 0, 1)", 111.195),
        ("decay(distance(depot, user.home), 111195m)", 0.5),
        ("user.budget / price", 2.0),
        ("if(price < item.price and brand in user.brands, 2, margin)", 2.0),
        ("if(on_sale or popularity > 3, margin, 4)", 4.0),
        ("if(seller == 'ann', 2, 3)", 2.0),
        ("default(margin * 2, 5) + default(price, 1)", 13.0),
        ("0", 1e-9),
        ("-price", 1e-9),
        ("1e300", 1e9),
    ] {
        let actual = factor(text, true).unwrap();
        assert!((actual / expected - 1.0).abs() < 1e-4, "{text} is {actual}");
    }
}

#[test]
fn a_missing_operand_or_an_undefined_operation_gives_no_factor() {
    for text in ["margin", "brand", "max(margin, 2)", "pow(margin, 0)", "user.age", "min(1 / 0, 2)", "log(0)"] {
        assert_eq!(factor(text, true), None, "{text}");
    }
}

#[test]
fn after_an_opt_out_a_formula_reads_no_attribute_of_the_user() {
    assert_eq!(factor("default(user.budget, 2) * if(brand in user.brands, 7, 3)", false), Some(6.0));
}

#[test]
fn only_a_value_with_a_default_is_expected_to_be_missing() {
    let rules = compile("default(2 * user.a, user.b)").unwrap();
    assert_eq!(rules.user_attribute_names(), ["a", "b"].into());
    assert!(rules.tests_presence_of(RuleReference::UserAttribute("a")));
    assert!(!rules.tests_presence_of(RuleReference::UserAttribute("b")));
}

#[test]
fn a_mistake_is_reported_with_its_column_or_limit() {
    for (text, expected) in [
        ("price *", "column 8: expected"),
        ("2 * ln(price)", "log"),
        ("min(price)", "column 10"),
        ("2 * on_sale", "column 5: on_sale has the type flag"),
        ("age(price)", "column 5: price has the type number"),
        ("if(price == 'a', 1, 2)", "column 4: price has the type number"),
        ("decay(age(published), 5m)", "column 24"),
        ("decay(age(published), 0d)", "above 0"),
        (&["price"; 65].join("+"), "at most 128"),
        (&["if(a or b or c, 1, 2)"; 11].join("+"), "33 comparisons"),
        (&"-".repeat(4_000), "nesting"),
        (&"decay(if(a,min(".repeat(200), "nesting"),
    ] {
        let error = compile(text).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("boost_formula"), "{text}");
        assert!(error.message.contains(expected), "{text}: {}", error.message);
    }
}

#[test]
fn a_later_change_of_the_schema_does_not_break_a_scenario() {
    let context = ParseContext { attribute_types: &item_types(), now_ms: 0 };
    let rules = CompiledRules::new(&BusinessRules::default(), &with_formula("on_sale"), context).unwrap();
    assert_eq!(rules.warnings.len(), 1);
}
