//! Results as format 35 sends and stores them: with the revenue of all currencies in one count, and no goal.

use crate::ItemId;
use crate::command::UserCommand;
use crate::currency::CurrencyCode;
use crate::results::{OriginId, ResultCounts, ResultKey, ShardResults};
use std::collections::BTreeMap;

/// The shop's purchases that state their currency. The key has its code in place of an item.
const CURRENCY_ORIGIN: OriginId = OriginId(4);

/// Gives a shard's response that form.
pub fn mix_reported_results(results: &mut ShardResults) {
    let mut by_currency = Vec::new();
    for (key, counts) in results.totals.iter().filter(|(key, _)| key.origin == OriginId::SHOP) {
        if let Some(item_id) = key.currency.and_then(|currency| ItemId::new(currency.as_str()).ok()) {
            by_currency.push((ResultKey { item_id: Some(item_id), ..ResultKey::total(0, CURRENCY_ORIGIN) }, *counts));
        }
    }
    results.totals = mix(std::mem::take(&mut results.totals).into_iter().chain(by_currency));
    results.items = mix(std::mem::take(&mut results.items));
}

/// Gives that form to the counts that a command keeps.
pub fn mix_kept_results(command: &mut UserCommand) {
    if let UserCommand::KeepResults { contributions, .. } = command {
        for contribution in contributions {
            contribution.counts = Vec::from_iter(mix(std::mem::take(&mut contribution.counts)));
        }
    }
}

/// Returns the currency that a key of such a response names, whose revenue the other counts include.
pub fn mixed_currency(key: &ResultKey) -> Option<CurrencyCode> {
    CurrencyCode::parse(key.item_id.as_ref().filter(|_| key.origin == CURRENCY_ORIGIN)?.as_str())
}

fn mix(entries: impl IntoIterator<Item = (ResultKey, ResultCounts)>) -> BTreeMap<ResultKey, ResultCounts> {
    let mut mixed = BTreeMap::<_, ResultCounts>::new();
    for (key, counts) in entries {
        mixed.entry(ResultKey { currency: None, ..key }).or_default().accumulate(ResultCounts { goal: 0, ..counts });
    }
    mixed
}
