//! Reads whether an item can be ordered, and keeps `in_stock`, `availability` and `stock` in agreement.

use super::spelling::{Meaning, NamedAttributes};
use crate::names::simplify;
use crate::outcome::parse_yes_no;
use crate::warnings::ImportWarnings;

/// Whether an item can be ordered. The order is from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Availability {
    OutOfStock,
    Preorder,
    Backorder,
    InStock,
}

impl Availability {
    /// Reads a flag, a count, or words such as `in stock (3 left)` and `https://schema.org/InStock`.
    pub(crate) fn parse(text: &str) -> Option<Availability> {
        if let Some(is_in_stock) = parse_yes_no(text).or(is_count(text).then(|| is_positive(text))) {
            return Some(Availability::from_flag(is_in_stock));
        }
        match simplify(text.rsplit('/').next()?.split('(').next()?).as_str() {
            "instock" | "available" | "lowstock" | "limitedavailability" | "auflager" => Some(Availability::InStock),
            "outofstock" | "soldout" | "unavailable" | "notavailable" | "notinstock" | "discontinued"
            | "ausverkauft" => Some(Availability::OutOfStock),
            "preorder" => Some(Availability::Preorder),
            "backorder" | "onbackorder" | "availablefororder" | "ondisplaytoorder" => Some(Availability::Backorder),
            _ => None,
        }
    }

    pub(crate) fn from_flag(is_in_stock: bool) -> Availability {
        if is_in_stock { Availability::InStock } else { Availability::OutOfStock }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Availability::OutOfStock => "out_of_stock",
            Availability::Preorder => "preorder",
            Availability::Backorder => "backorder",
            Availability::InStock => "in_stock",
        }
    }
}

/// Returns true for a number of pieces with any separators, and for `10+`.
pub(crate) fn is_count(text: &str) -> bool {
    let digits = text.trim_start_matches(['-', '>']).trim_end_matches('+');
    digits.starts_with(|c: char| c.is_ascii_digit()) && digits.chars().all(|c| c.is_ascii_digit() || ".,' ".contains(c))
}

/// Returns true if a count or a price is above 0, which does not depend on its separators.
pub(super) fn is_positive(number: &str) -> bool {
    !number.starts_with('-') && number.contains(|c| ('1'..='9').contains(&c))
}

/// Sets `in_stock` by the best column that has a value, or removes it if all are empty.
pub(super) fn derive(named: &mut NamedAttributes<'_>, is_store_row: bool, warnings: &ImportWarnings) {
    let sources = [Meaning::InStock, Meaning::Availability, Meaning::IsSoldOut, Meaning::Stock, Meaning::IsAvailable];
    let mut is_mentioned = false;
    let mut availability = None;
    for meaning in sources {
        let Some((column, value)) = named.column(meaning).zip(named.get(meaning)) else { continue };
        let mut parsed = value.and_then(Availability::parse);
        if meaning == Meaning::IsSoldOut {
            parsed = value.and_then(parse_yes_no).map(|is_sold_out| Availability::from_flag(!is_sold_out));
        }
        if value.is_some() && parsed.is_none() {
            warnings.record(format!("{} does not say whether the item is in stock", column.source));
            continue;
        }
        is_mentioned = true;
        availability = availability.or(parsed);
    }
    if !is_mentioned {
        return;
    }
    let can_be_ordered = availability.map(|availability| availability != Availability::OutOfStock);
    let stated = named.get(Meaning::Availability).flatten().map_or(Some(availability), |word| {
        // Words that are not understood are kept.
        Availability::parse(word).map(Some)
    });
    named.set(Meaning::InStock, can_be_ordered.map(|flag| flag.to_string()));
    if let Some(stated) = stated.filter(|_| is_store_row || named.is_in_use(Meaning::Availability)) {
        named.set(Meaning::Availability, stated.map(|availability| availability.name().to_owned()));
    }
    // The names in the rows of stores are not known from the catalog, so a count is stored under both of its own.
    if let Some(column) = named.column(Meaning::Stock).filter(|_| is_store_row) {
        let count = named.get(Meaning::Stock).flatten().map(str::to_owned);
        for name in [column.source, "stock"] {
            named.values.entry(name.to_owned()).or_insert_with(|| count.clone());
        }
    }
}
