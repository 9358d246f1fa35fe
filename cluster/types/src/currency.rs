//! The currency of a purchase's value, and the rates that a shop declares. Amounts are stored as they were paid, and
//! converted when they are read. Amounts in currencies without a rate are never added.

use crate::error::{Error, Result};
use crate::schema::{MAX_TYPES, Schema};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The context key under which imports and the collector store a currency. It is no feature of a model.
pub const CURRENCY_KEY: &str = "docent.currency";
/// The context key with which a backend states a currency.
const CLIENT_CURRENCY_KEY: &str = "currency";

/// Three capital letters as in ISO 4217, or a symbol that several currencies share, padded with spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CurrencyCode([u8; 3]);

impl CurrencyCode {
    /// Parses a code in either case, or a common symbol.
    pub fn parse(text: &str) -> Option<CurrencyCode> {
        let padded = match text.trim() {
            "€" => "EUR",
            "£" => "GBP",
            "$" => "$  ",
            "¥" => "¥ ",
            code if code.bytes().all(|byte| byte.is_ascii_alphabetic()) => code,
            _ => return None,
        };
        let mut bytes: [u8; 3] = padded.as_bytes().try_into().ok()?;
        bytes.make_ascii_uppercase();
        Some(CurrencyCode(bytes))
    }

    /// Returns the currency that a stored event's context states.
    pub fn from_context(context: &[(&str, &str)]) -> Option<CurrencyCode> {
        let (_, text) = context.iter().find(|(key, _)| [CURRENCY_KEY, CLIENT_CURRENCY_KEY].contains(key))?;
        CurrencyCode::parse(text)
    }

    /// Returns the padded text.
    pub fn to_bytes(self) -> [u8; 3] {
        self.0
    }

    /// Returns the code or the symbol.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default().trim_end()
    }
}

impl fmt::Display for CurrencyCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An amount of money.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Money {
    pub amount: f64,
    /// `None` if it is not stated.
    pub currency: Option<CurrencyCode>,
}

impl Schema {
    /// Parses [`Schema::currency`].
    pub fn declared_currency(&self) -> Option<CurrencyCode> {
        CurrencyCode::parse(self.currency.as_deref()?)
    }

    /// Converts to the declared currency, which an amount without any is taken to have. One without a rate stays as
    /// it is.
    pub fn convert(&self, money: Money) -> Money {
        let rate = match money.currency {
            Some(currency) => self.exchange_rates.get(currency.as_str()).copied(),
            None => Some(1.0),
        };
        rate.map_or(money, |rate| Money { amount: money.amount * rate, currency: self.declared_currency() })
    }

    pub(crate) fn validate_currencies(&self) -> Result<()> {
        let is_code = |text: &str| CurrencyCode::parse(text).is_some_and(|currency| currency.as_str() == text);
        if self.currency.as_deref().is_some_and(|text| !is_code(text)) {
            return Err(Error::invalid("currency", "currency must be three capital letters, such as EUR"));
        }
        if self.exchange_rates.len() > MAX_TYPES {
            return Err(Error::invalid("exchange_rates", format!("at most {MAX_TYPES} exchange rates are allowed")));
        }
        for (code, rate) in &self.exchange_rates {
            let message = match &self.currency {
                None => "exchange_rates need the currency into which they convert, such as currency = \"EUR\"".into(),
                Some(_) if !is_code(code) => "a currency must be three capital letters, such as JPY".into(),
                Some(own) if own == code && *rate != 1.0 => format!("one {own} is worth one {own}"),
                Some(_) if rate.is_finite() && *rate > 0.0 => continue,
                Some(own) => format!("the rate must be what one {code} is worth in {own}, above 0"),
            };
            return Err(Error::invalid(format!("exchange_rates.{code:.64}"), message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_a_currency_are_equal_and_other_text_is_none() {
        for (text, expected) in [(" eur", "EUR"), ("€", "EUR"), ("¥", "¥"), ("$", "$")] {
            assert_eq!(CurrencyCode::parse(text).unwrap().as_str(), expected);
        }
        assert_eq!(["", "NULL", "1.5"].map(CurrencyCode::parse), [None; 3]);
    }

    #[test]
    fn only_a_declared_rate_converts() {
        let exchange_rates = [("JPY".to_owned(), 0.00625)].into();
        let mut schema = Schema { currency: Some("EUR".to_owned()), exchange_rates, ..Schema::default() };
        let money = |amount, code| Money { amount, currency: CurrencyCode::parse(code) };
        assert_eq!(schema.validate(), Ok(()));
        assert_eq!(schema.convert(money(4_800.0, "JPY")), money(30.0, "EUR"));
        assert_eq!(schema.convert(money(5.0, "")), money(5.0, "EUR"));
        assert_eq!(schema.convert(money(5.0, "USD")), money(5.0, "USD"));
        schema.exchange_rates.insert("USD".to_owned(), 0.0);
        assert_eq!(schema.validate().unwrap_err().field.as_deref(), Some("exchange_rates.USD"));
        schema.currency = None;
        assert_eq!(schema.validate().unwrap_err().field.as_deref(), Some("exchange_rates.JPY"));
    }
}
