//! Fuzzes boost formulas: parses one, resolves its references, and evaluates it as a gateway and as a shard do.

use crate::filter::{ITEM, parse_context, resolve_scenario};
use docent_rules::field::ItemField;
use docent_rules::formula::{BatchValue, BoostFormula, FORMULA_FACTORS};
use docent_types::codec;
use docent_types::item::Item;
use docent_types::rules::{BusinessRules, MAX_FILTER_BYTES};

pub(crate) fn run(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else { return };
    // A longer text would be refused before it reaches the parser.
    let text = &text[..text.floor_char_boundary(MAX_FILTER_BYTES)];
    let scenario = BusinessRules { boost_formula: Some(text.into()), ..BusinessRules::default() };
    let Some(formula) = resolve_scenario(&scenario).and_then(|rules| rules.formula) else { return };

    let now_ms = parse_context().now_ms;
    let stub = Item::stub(ITEM.item_id.clone());
    let items = [&stub, &*ITEM, &stub];
    let factors = items.map(|item| formula.factor(item, 1.0, now_ms));
    assert!(factors.iter().flatten().all(|factor| FORMULA_FACTORS.contains(factor)));

    let on_shard: BoostFormula = codec::decode("a formula", &codec::encode(&formula)).expect("a shard can read it");
    let batch_factors = on_shard.factors(items.len(), now_ms, |field| {
        let mut values = Vec::new();
        for (index, item) in items.into_iter().enumerate() {
            if *field == ItemField::Popularity {
                values.push(BatchValue::from_popularity(index, 1.0));
            }
            values.extend(field.text_values(item).into_iter().map(|text| BatchValue::from_text(index, text)));
        }
        values
    });
    assert_eq!(batch_factors, factors);
}
