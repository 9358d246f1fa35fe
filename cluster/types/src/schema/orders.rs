//! What a shop has said about its sources of orders. Imports ask for it when they need it, and remember it here.

use crate::error::{Error, Result};
use crate::limits::MAX_ID_BYTES;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The most statuses, and the most columns, that a schema can explain.
pub const MAX_ORDER_ANSWERS: usize = 200;

/// How the collection's orders are read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderSettings {
    /// The IANA name of the zone of times that state none.
    pub time_zone: Option<String>,
    /// Imports compare the keys of both maps without regard to case, spaces and punctuation.
    pub statuses: BTreeMap<String, StatusMeaning>,
    pub amounts: BTreeMap<String, AmountMeaning>,
}

/// What a status says about an order or a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatusMeaning {
    Sale,
    /// It has not become a sale, as with a draft or a failed payment.
    Unpaid,
    /// It was called off, which says nothing about the product.
    Cancelled,
    /// It was returned or refunded.
    Returned,
}

/// What the numbers in a column of order lines are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AmountMeaning {
    /// The price of one unit.
    Price,
    /// The amount of the whole line, from which discounts may still have to be taken.
    LineTotal,
    /// What was paid for the line.
    LinePaid,
    LineDiscount,
    /// The share of the line's amount that is taken off, in percent.
    DiscountPercent,
    OrderDiscount,
    /// What was paid for the order's goods.
    OrderPaid,
    /// What was paid for the order, with the shipping and the tax that other columns state.
    OrderTotal,
    Shipping,
    Tax,
    /// What was paid back.
    Refund,
    Ignore,
}

impl OrderSettings {
    /// Adds `answers`, which take the place of earlier ones to the same questions.
    pub fn extend(&mut self, answers: &OrderSettings) {
        if answers.time_zone.is_some() {
            self.time_zone.clone_from(&answers.time_zone);
        }
        extend_answers(&mut self.statuses, &answers.statuses);
        extend_answers(&mut self.amounts, &answers.amounts);
    }

    /// Checks the sizes. The zone is not looked up, because the result must be the same on every machine.
    pub fn validate(&self) -> Result<()> {
        if self.time_zone.as_ref().is_some_and(|name| name.is_empty() || name.len() > MAX_ID_BYTES) {
            return Err(Error::invalid("time_zone", "time_zone must be a name such as Europe/Berlin"));
        }
        validate_answers("order_statuses", &self.statuses)?;
        validate_answers("order_amounts", &self.amounts)
    }
}

/// Looks up a zone in this machine's database.
///
/// # Errors
/// `Invalid` if there is none of that name.
pub fn find_time_zone(name: &str) -> Result<jiff::tz::TimeZone> {
    jiff::tz::TimeZone::get(name).map_err(|_| {
        let message = format!(
            "{name:?} is not a known time zone; write a name such as Europe/Berlin or UTC, and check that the package \
             tzdata is installed"
        );
        Error::invalid("time_zone", message)
    })
}

/// Returns the form in which statuses and the names of columns are compared.
pub fn answer_key(text: &str) -> String {
    let key: String = text.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
    if key.is_empty() { text.trim().to_owned() } else { key }
}

fn extend_answers<T: Copy>(known: &mut BTreeMap<String, T>, answers: &BTreeMap<String, T>) {
    for (name, meaning) in answers {
        let key = answer_key(name);
        known.retain(|other, _| answer_key(other) != key);
        known.insert(name.clone(), *meaning);
    }
}

fn validate_answers<T>(field: &str, answers: &BTreeMap<String, T>) -> Result<()> {
    if answers.len() > MAX_ORDER_ANSWERS || answers.keys().any(|name| name.is_empty() || name.len() > MAX_ID_BYTES) {
        let message = format!("{field} may have at most {MAX_ORDER_ANSWERS} names of 1 to {MAX_ID_BYTES} bytes");
        return Err(Error::invalid(field, message));
    }
    Ok(())
}

/// Gives meanings the names that they have in JSON.
macro_rules! with_serde_names {
    ($meaning:ty) => {
        impl fmt::Display for $meaning {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.serialize(f)
            }
        }

        impl FromStr for $meaning {
            type Err = serde::de::value::Error;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                Self::deserialize(name.into_deserializer())
            }
        }
    };
}
with_serde_names!(StatusMeaning);
with_serde_names!(AmountMeaning);
