//! Fuzzes the filter language: parses an expression, and evaluates it on an item.

use docent_rules::filter::ItemFilter;
use docent_rules::grammar::{ParseContext, combine_conjuncts, parse};
use docent_rules::references::ReferenceValues;
use docent_rules::rules::CompiledRules;
use docent_types::history_items::{HistoryItems, HistorySelector};
use docent_types::item::Item;
use docent_types::rules::BusinessRules;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::{ItemId, codec};
use std::collections::BTreeMap;
use std::sync::LazyLock;

const ATTRIBUTES: [(&str, AttributeType, &str); 6] = [
    ("brand", AttributeType::Text, "Acme"),
    ("colours", AttributeType::Tags, "red| light blue"),
    ("price", AttributeType::Number, "9.5"),
    ("released", AttributeType::Time, "2026-01-31"),
    ("in_stock", AttributeType::Flag, "true"),
    ("shop", AttributeType::Place, "52.5,13.4"),
];

static ATTRIBUTE_TYPES: LazyLock<AttributeTypes> =
    LazyLock::new(|| ATTRIBUTES.iter().map(|(name, declared, _)| ((*name).to_owned(), *declared)).collect());

pub(crate) static ITEM: LazyLock<Item> = LazyLock::new(|| Item {
    categories: vec!["kitchen".to_owned()],
    published_ms: Some(1),
    attributes: ATTRIBUTES.iter().map(|(name, _, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
    ..Item::stub(ItemId::new("i1").expect("a valid id"))
});

pub(crate) fn parse_context() -> ParseContext<'static> {
    ParseContext { attribute_types: &ATTRIBUTE_TYPES, now_ms: 1_800_000_000_000 }
}

pub(crate) fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    let context = parse_context();
    let Ok(parsed) = parse(text, context) else { return };
    let filter = combine_conjuncts(&parsed.conjuncts);
    let is_allowed = filter.allows(&ITEM, 1.0);

    let on_shard: ItemFilter = codec::decode("a filter", &codec::encode(&filter)).expect("a shard can read the filter");
    assert_eq!(on_shard.allows(&ITEM, 1.0), is_allowed);
    assert_eq!((!filter).allows(&ITEM, 1.0), !is_allowed);

    // An explanation quotes each conjunct (top-level `and` term), so the quoted text must parse to the same expression
    // on its own.
    for conjunct in &parsed.conjuncts {
        let alone = parse(&conjunct.text, context).expect("a conjunct is a filter");
        assert_eq!(combine_conjuncts(&alone.conjuncts).allows(&ITEM, 1.0), conjunct.filter.allows(&ITEM, 1.0));
    }

    let scenario = BusinessRules { filter: Some(text.into()), ..BusinessRules::default() };
    let Some(resolved) = resolve_scenario(&scenario) else { return };
    assert_eq!(
        resolved.scan_filter.filter.allows(&ITEM, 1.0),
        combine_conjuncts(&resolved.conjuncts).allows(&ITEM, 1.0)
    );
}

/// Compiles a scenario if it is valid, and checks that no reference to the user, the history or the viewed item is left
/// in the rules that shards receive.
pub(crate) fn resolve_scenario(scenario: &BusinessRules) -> Option<CompiledRules> {
    let context = parse_context();
    let rules = CompiledRules::new(&BusinessRules::default(), scenario, context).ok()?;
    let histories = BTreeMap::from([(HistorySelector::default(), HistoryItems::bounded([ITEM.item_id.clone()]))]);
    let values = ReferenceValues {
        attributes: &ITEM.attributes,
        can_personalize: true,
        viewed_item: Some(&*ITEM),
        histories: &histories,
        item_types: context.attribute_types,
        hides_stored_pseudonyms: false,
        pseudonymize: &|user_id| Ok(user_id.to_owned()),
    };
    let resolved = rules.resolve(values).expect("only a pseudonym can fail");
    assert!(resolved.references().is_empty());
    Some(resolved)
}
