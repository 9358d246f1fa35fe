//! Hides drafts and archived items, and shows them again once a file has them on offer.

use super::spelling::{Meaning, NamedAttributes};
use crate::names::{self, simplify};
use crate::outcome::parse_yes_no;
use crate::row::EntityUpdate;
use crate::warnings::ImportWarnings;
use docent_proto::v1::Item;
use std::collections::BTreeSet;

/// The expiry of an item that is not on offer: the start of 2000. A take-down would hide it too, but no import lifts
/// one. The time is fixed, so that importing the same file again changes nothing.
pub(crate) const NOT_ON_OFFER_EXPIRY_MS: i64 = 946_684_800_000;

/// Returns whether a value puts its item on offer, or `None` if it does not say.
pub(crate) fn is_on_offer(meaning: Meaning, value: Option<&str>) -> Option<bool> {
    let is_editorial = meaning == Meaning::EditorialStatus;
    match (meaning, value) {
        (Meaning::IsWithdrawn, None) => Some(true),
        (Meaning::IsWithdrawn, Some(mark)) => {
            let is_time = mark.len() >= "1/1/26".len() && mark.starts_with(|c: char| c.is_ascii_digit());
            parse_yes_no(mark).or(is_time.then(|| !mark.starts_with("0000"))).map(|is_withdrawn| !is_withdrawn)
        }
        // WooCommerce has these for drafts and pending products.
        (Meaning::IsOnOffer, Some("-1" | "2")) => Some(false),
        (Meaning::IsOnOffer, Some(word)) => parse_yes_no(word).or_else(|| is_on_offer(Meaning::Status, value)),
        (_, Some(word)) if meaning.is_status() => {
            let is_withheld = is_editorial && names::has(names::WITHHELD_STATUSES, word);
            let is_off = is_withheld || names::has(names::WITHDRAWN_STATUSES, word);
            (is_off || is_editorial || names::has(names::OFFERED_STATUSES, word)).then_some(!is_off)
        }
        _ => None,
    }
}

/// Judges a column named like a status by its different values. That of a house or of a standard has other words too.
pub(super) fn judge_status_column(values: &BTreeSet<&str>) -> Meaning {
    let words: BTreeSet<String> = values.iter().map(|value| simplify(value)).collect();
    let verdicts: Vec<bool> = words.iter().filter_map(|word| is_on_offer(Meaning::Status, Some(word))).collect();
    let is_editorial = words.iter().any(|word| word == "draft" || word.contains("publish"));
    if is_editorial && (2 * verdicts.len() >= words.len() || verdicts.contains(&true)) {
        Meaning::EditorialStatus
    } else if 2 * verdicts.len() > words.len() || words.is_empty() {
        Meaning::Status
    } else {
        Meaning::Other
    }
}

/// Lets an item expire if any column says that it is not on offer, and otherwise lifts that expiry if one says it is.
pub(super) fn apply(named: &NamedAttributes<'_>, update: &mut EntityUpdate<Item>, warnings: &ImportWarnings) {
    let mut is_offered = false;
    for column in &named.columns {
        let value = named.values.get(column.name).and_then(Option::as_deref);
        match is_on_offer(column.meaning, value) {
            None => {}
            Some(true) => is_offered = true,
            Some(false) => {
                let word = value.filter(|_| column.meaning != Meaning::IsWithdrawn).unwrap_or("set");
                warnings.record(format!(
                    "the item's {} is {word}, so it is not shown until a later file has it on sale",
                    column.source
                ));
                update.record.expires_ms = Some(NOT_ON_OFFER_EXPIRY_MS);
                // An item cannot expire before it becomes available.
                update.record.available_from_ms = None;
                update.removed_fields.push("available_from");
                return;
            }
        }
    }
    if is_offered {
        update.removed_fields.push("expires_at");
    }
}
