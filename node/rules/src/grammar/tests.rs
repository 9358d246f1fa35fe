//! Tests the filter language with examples and with arbitrary input.

use super::*;
use docent_types::ItemId;
use docent_types::item::Item;
use proptest::prelude::*;

const DAY_MS: i64 = 86_400_000;

fn read(text: &str) -> Result<Vec<FilterConjunct>> {
    let declared = [("price", Number), ("colours", Tags), ("shop", Place)].map(|(name, of)| (name.to_owned(), of));
    let parsed = parse(text, ParseContext { attribute_types: &declared.into(), now_ms: 10 * DAY_MS })?;
    parsed.type_mismatch.map_or(Ok(parsed.conjuncts), Err)
}

fn film() -> Item {
    let attributes = [
        ("price", "9.50"),
        ("colours", "red| light blue"),
        ("seller", "a|b"),
        ("shop", "52.52,13.405"),
        ("in_stock", "true"),
        ("is_new", "1"),
        ("is_used", "0"),
        ("notes", "say \"hi\""),
        ("größe", "38"),
        ("best before", "1970-02-01"),
        ("long", &"x".repeat(300)),
    ];
    Item {
        categories: vec!["film".into(), "drama".into()],
        published_ms: Some(5 * DAY_MS),
        attributes: attributes.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..Item::stub(ItemId::new("i1").unwrap())
    }
}

#[test]
fn each_operator_allows_matching_items_and_rejects_others() {
    for (allows, refuses) in [
        (r#"category in ["film", "series"] and price < 20 and not (language == "de")"#, "category not in ['drama']"),
        ("price == 9.5", "price != 9.5"),
        ("price <= 9.5 AND price >= 9.5", "price < 9.5 or price > 9.5"),
        ("price in [20, 9.5, -1e3]", "price in [9, 10]"),
        ("price not in []", "price in []"),
        ("colours == 'light blue'", "colours == 'blue'"),
        ("seller == 'a|b'", "seller == 'a'"),
        ("colours starts_with 'light'", "category starts_with 'ilm'"),
        ("all(colours) in ['red', 'light blue', 'green']", "all(colours) in ['red']"),
        ("all(category) in ['film', 'drama']", "all(category) in ['film']"),
        ("all(language) in [] and all(seller) in ['a', 'b']", "all(seller) in []"),
        ("in_stock", "in_stock == false"),
        ("is_new and is_used == false", "is_used or is_new == false"),
        ("has(notes)", "has(language)"),
        ("language != 'de'", "weight < 1 or weight >= 1"),
        (r#"notes == "say \"hi\"""#, "notes > 0"),
        ("größe == 38", "`category` == 'film'"),
        ("published > now - 1w", "published > now - 96h"),
        ("`best before` > now + 3d", "published < '1970-01-06T00:00:00Z'"),
        // Berlin to Paris is 877 km.
        ("distance(shop, 48.857, 2.352) < 880km", "distance(shop, 48.857, 2.352) < 540 mi"),
        ("popularity >= 3", "popularity > 3"),
        ("id == 'i1' or price > 99 and price < 0", "(id == 'i1' or price > 99) and price < 0"),
        ("has(long)", &format!("long == '{}'", "x".repeat(256))),
    ] {
        let verdicts = [allows, refuses].map(|text| combine_conjuncts(&read(text).unwrap()).allows(&film(), 3.0));
        assert_eq!(verdicts, [true, false], "{allows}; {refuses}");
    }
}

#[test]
fn under_matches_a_category_with_its_subcategories_and_equality_stays_exact() {
    let categories = vec!["Men > Shirts/Tops > Linen".into(), "Sale/Summer".into()];
    let shirt = Item { categories, ..film() };
    for (allows, refuses) in [
        ("category under 'Men'", "category == 'Men'"),
        ("category under 'Men > Shirts/Tops'", "category under 'Men > Shirts'"),
        ("category under 'Men > Shirts/Tops > Linen'", "category under 'Linen'"),
        ("category under ['Women', 'Sale']", "category under []"),
        ("category not under 'Me'", "category not under 'Men'"),
    ] {
        let verdicts = [allows, refuses].map(|text| combine_conjuncts(&read(text).unwrap()).allows(&shirt, 3.0));
        assert_eq!(verdicts, [true, false], "{allows}; {refuses}");
    }
    let error = read(&format!("category under '{}'", "x".repeat(257))).unwrap_err();
    assert!(error.message.contains("at most 256 bytes"), "{error}");
}

#[test]
fn contains_matches_whole_words_of_the_title_in_any_order_case_and_accent() {
    let holder = Item { title: Some("RED Café T-LIGHT holder, 500ml カメラケース".into()), ..film() };
    for (allows, refuses) in [
        ("title contains 'holder red'", "title contains 'holder blue'"),
        ("title contains 'CAFE'", "title contains 'hold'"),
        ("title contains 't-light 500 ml'", "title contains '50'"),
        ("title contains 'カメラ'", "title contains 'ラメ'"),
        ("title not contains 'blue'", "title not contains 'tlight'"),
    ] {
        let verdicts = [allows, refuses].map(|text| combine_conjuncts(&read(text).unwrap()).allows(&holder, 3.0));
        assert_eq!(verdicts, [true, false], "{allows}; {refuses}");
    }
    assert!(read("title contains '?'").unwrap_err().message.contains("at least one word"));
}

#[test]
fn an_error_names_its_column_and_what_was_expected() {
    for (text, place, hint) in [
        ("", "column 1:", "a field"),
        ("price = 3", "column 7:", "\"==\""),
        ("größe < ", "column 9:", "a number"),
        ("a and (b or c", "column 14:", "\")\""),
        ("brand == acme", "column 10:", "a quoted text"),
        ("brand == 'acme", "column 15:", "a closing quote"),
        ("a and price == 'low'", "column 7:", "price < 20"),
        ("published > 2020", "column 1:", "now - 7d"),
        ("published > '2020'", "column 13:", "a quoted date"),
        ("distance(shop, 91, 0) < 1km", "column 16:", "latitude"),
        ("popularity > item.popularity", "column 14:", "item.NAME"),
        ("all(shop) in history", "column 5:", "has the type"),
        ("a and\n  b &", "line 2, column 5:", "found `&`"),
        (&"(".repeat(40), "column 34:", "nesting"),
        (&["a"; 33].join(" or "), "the filter has 33", "at most 32"),
    ] {
        let message = read(text).unwrap_err().message;
        assert!(message.starts_with(place) && message.contains(hint), "{text}: {message}");
    }
}

#[test]
fn conjuncts_keep_their_wording() {
    let texts = |text| read(text).unwrap().into_iter().map(|conjunct| conjunct.text).collect::<Vec<_>>();
    assert_eq!(texts(" price<3 and not (a or b) "), ["price<3", "not (a or b)"]);
    assert_eq!(texts("a and b or c"), ["a and b or c"]);
}

/// A pattern for the language's tokens in any order, mixed with arbitrary characters.
const SOUP: &str = r#"((and|or|not|in|under|has|distance|all|history|item\.id|\*|now|price|id|é|true|7d|km|1e9|\.5|==|!=|<=|'a'|[-+<>(),`'"\\\[\]\n]|\PC) ?){0,24}"#;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn any_text_is_a_filter_or_an_error_with_a_column(text in prop::string::string_regex(SOUP).unwrap()) {
        match read(&text) {
            Ok(conjuncts) => prop_assert!(combine_conjuncts(&conjuncts).evaluate(|_| true).is_some()),
            Err(error) => prop_assert!(error.message.contains("column "), "{}", error),
        }
    }
}
