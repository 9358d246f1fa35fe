//! The currency of a purchase's value. Docent reports it, and converts nothing.

/// The context key under which imports and the collector store a currency. It is no feature of a model.
pub const CURRENCY_KEY: &str = "docent.currency";
/// The context key with which a backend states a currency.
const CLIENT_CURRENCY_KEY: &str = "currency";

/// Three capital letters as in ISO 4217, or a symbol that several currencies share, padded with spaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

    /// Returns the code or the symbol.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default().trim_end()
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
}
