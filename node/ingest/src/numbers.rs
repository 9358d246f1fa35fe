//! Reads numbers and amounts of money with the separators of any country.
//!
//! `1.299` alone could be either of two numbers, so a [`NumberFormat`] is settled for a whole column. See
//! [`crate::column_formats`].

use crate::messages::shorten_quote;
use num_bigint::{BigInt, Sign};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The currency codes of ISO 4217. Without this list, `250 RPM` would be read as a price.
const CURRENCY_CODES: &str = "\
    AED AFN ALL AMD ANG AOA ARS AUD AWG AZN BAM BBD BDT BGN BHD BIF BMD BND BOB BRL BSD BTN BWP BYN BZD CAD CDF CHF \
    CLP CNY COP CRC CVE CZK DJF DKK DOP DZD EGP ERN ETB EUR FJD FKP GBP GEL GHS GIP GMD GNF GTQ GYD HKD HNL HTG HUF \
    IDR ILS INR IQD IRR ISK JMD JOD JPY KES KGS KHR KMF KPW KRW KWD KYD KZT LAK LBP LKR LRD LSL LYD MAD MDL MGA MKD \
    MMK MNT MOP MRU MUR MVR MWK MXN MYR MZN NAD NGN NIO NOK NPR NZD OMR PAB PEN PGK PHP PKR PLN PYG QAR RON RSD RUB \
    RWF SAR SBD SCR SDG SEK SGD SHP SLE SOS SRD SSP STN SYP SZL THB TJS TMT TND TOP TRY TTD TWD TZS UAH UGX USD UYU \
    UZS VES VND VUV WST XAF XCD XOF XPF YER ZAR ZMW ZWG";
/// Currency symbols and their codes. A symbol that several currencies share stands for itself.
const CURRENCY_SYMBOLS: [(&str, &str); 16] = [
    ("€", "EUR"),
    ("£", "GBP"),
    ("$", "$"),
    ("¥", "¥"),
    ("US$", "USD"),
    ("CA$", "CAD"),
    ("A$", "AUD"),
    ("R$", "BRL"),
    ("₹", "INR"),
    ("₩", "KRW"),
    ("₽", "RUB"),
    ("₺", "TRY"),
    ("₴", "UAH"),
    ("zł", "PLN"),
    ("Kč", "CZK"),
    ("kr", "kr"),
];
/// Currencies whose amounts are written with a decimal point. The last five have three decimals.
const POINT_CURRENCIES: [&str; 15] =
    ["$", "¥", "USD", "GBP", "JPY", "CNY", "INR", "KRW", "AUD", "CAD", "BHD", "JOD", "KWD", "OMR", "TND"];
/// The characters that may stand between the digits of an amount. The last two are non-breaking spaces.
const DIGIT_SEPARATORS: [char; 7] = ['.', ',', ' ', '\'', '’', '\u{a0}', '\u{202f}'];

/// No longer text is taken apart as a number.
const MAX_NUMBER_BYTES: usize = 256;

/// The decimal separator of a column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NumberFormat {
    /// No value has shown it. A plain `1.299` has a decimal point, as programs write it.
    #[default]
    Unknown,
    Point,
    Comma,
    /// Both may occur, so `1.299` is as ambiguous as `1,299`.
    Varied,
    /// The numbers of a workbook, which have a point, stand among texts with a decimal comma.
    Mixed,
}

/// A number, and the currency that was written with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Amount {
    /// A plain decimal number, with the digits as they were written.
    pub digits: String,
    /// A code of ISO 4217, or a symbol that several currencies share.
    pub currency: Option<&'static str>,
}

impl NumberFormat {
    /// Parses a number such as `2`, `9,90`, `1.299,00 €`, `-$5.00`, or `(5.00)` for a negative one.
    ///
    /// # Errors
    /// Returns a message for the user if the text is no number, is ambiguous, or contradicts this format.
    pub fn parse<T: FromStr>(self, text: &str) -> Result<T, String> {
        let may_have_point = matches!(self, NumberFormat::Unknown | NumberFormat::Point | NumberFormat::Mixed);
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit() || (byte == b'.' && may_have_point));
        if is_plain && let Ok(number) = text.parse() {
            return Ok(number);
        }
        let digits = self.parse_amount(text)?.digits;
        digits.parse().map_err(|_| format!("{:?} is not a number in the supported range", shorten_quote(text)))
    }

    /// Like [`NumberFormat::parse`], but keeps the digits and the currency.
    ///
    /// # Errors
    /// As [`NumberFormat::parse`].
    pub fn parse_amount(self, text: &str) -> Result<Amount, String> {
        let problem = match WrittenNumber::read(text).or_else(|| WrittenNumber::read(&text.to_uppercase())) {
            None => "is not a number".to_owned(),
            Some(number) => match number.decimal_separator(self) {
                Ok(separator) => return Ok(number.into_amount(separator)),
                Err(problem) => problem,
            },
        };
        Err(format!("{:?} {problem}", shorten_quote(text)))
    }

    /// Returns the format whose decimal separator is `separator`.
    fn with_decimal(separator: char) -> NumberFormat {
        if separator == ',' { NumberFormat::Comma } else { NumberFormat::Point }
    }

    /// Returns the format that groups thousands with `separator`.
    fn with_grouping(separator: char) -> NumberFormat {
        if separator == '.' { NumberFormat::Comma } else { NumberFormat::Point }
    }
}

/// What one number shows of its column's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SeparatorEvidence {
    /// It has neither a point nor a comma.
    Whole,
    Certain(NumberFormat),
    /// Its only separator is followed by three digits, and could mark either decimals or thousands.
    Ambiguous(char),
}

/// A number whose separators have not been interpreted yet.
pub(crate) struct WrittenNumber {
    is_negative: bool,
    /// The digits and their separators.
    body: String,
    currency: Option<&'static str>,
    pub(crate) evidence: SeparatorEvidence,
}

impl WrittenNumber {
    pub(crate) fn read(text: &str) -> Option<WrittenNumber> {
        if text.len() > MAX_NUMBER_BYTES {
            return None;
        }
        if !text.is_ascii() && text.chars().any(|c| to_half_width(c) != c) {
            return WrittenNumber::read(&text.chars().map(to_half_width).collect::<String>());
        }
        let text = text.trim();
        let in_brackets = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
        let text = in_brackets.unwrap_or(text);
        let mut start = text.find(|c: char| c.is_ascii_digit())?;
        let end = text.rfind(|c: char| c.is_ascii_digit())? + 1;
        if matches!(&text[..start], "." | "-." | "+.") {
            start -= 1;
        }
        let (before, body) = (&text[..start], &text[start..end]);
        // A whole price may end as in `12,-` or `12.`, and a ledger puts the minus last.
        let after = [",-", ".-", ",–", ".–", "."].iter().find_map(|dash| text[end..].strip_prefix(dash));
        let after = after.unwrap_or(&text[end..]);
        let minus_count = before.matches(['-', '−']).count() + usize::from(after == "-");
        let before = before.trim_matches(|c: char| c.is_whitespace() || matches!(c, '-' | '−' | '+'));
        let currency = match (before, if after == "-" { "" } else { after.trim() }) {
            _ if minus_count > 1 => return None,
            ("", "") => None,
            (unit, "") | ("", unit) => Some(parse_currency(unit)?),
            // A price may have both a symbol and a code, as in `$5.00 USD`. The code is the more precise of the two.
            (symbol, code) => Some(parse_currency(symbol).and(parse_currency(code))?),
        };
        let is_negative = minus_count == 1 || in_brackets.is_some();
        Some(WrittenNumber { is_negative, body: body.to_owned(), currency, evidence: judge_separators(body)? })
    }

    pub(crate) fn has_currency(&self) -> bool {
        self.currency.is_some()
    }

    /// Returns true if the number has a currency whose amounts are written with a decimal point.
    pub(crate) fn has_point_currency(&self) -> bool {
        self.currency.is_some_and(|code| POINT_CURRENCIES.contains(&code))
    }

    /// Returns the decimal separator in a column of this `format`, or the rest of a sentence about the number.
    fn decimal_separator(&self, format: NumberFormat) -> Result<char, String> {
        use NumberFormat::{Comma, Mixed, Point, Unknown};
        match (self.evidence, format) {
            (SeparatorEvidence::Certain(Point), Comma) => Err("contradicts the decimal comma of its column".to_owned()),
            (SeparatorEvidence::Certain(Comma), Point) => Err("contradicts the decimal point of its column".to_owned()),
            (SeparatorEvidence::Certain(Comma), _) | (SeparatorEvidence::Ambiguous(_), Comma) => Ok(','),
            (SeparatorEvidence::Whole | SeparatorEvidence::Certain(_), _) | (_, Point) => Ok('.'),
            _ if self.has_point_currency() => Ok('.'),
            (SeparatorEvidence::Ambiguous('.'), Unknown | Mixed) if self.currency.is_none() => Ok('.'),
            (SeparatorEvidence::Ambiguous(separator), _) => Err(format!(
                "is ambiguous: it could be {} or {}",
                self.body.replace(separator, ""),
                self.body.replace(separator, ".")
            )),
        }
    }

    fn into_amount(self, decimal_separator: char) -> Amount {
        let mut digits = String::from(if self.is_negative { "-" } else { "" });
        for character in self.body.chars() {
            if character == decimal_separator {
                digits.push('.');
            } else if !DIGIT_SEPARATORS.contains(&character) {
                digits.push(character);
            }
        }
        Amount { digits, currency: self.currency }
    }
}

/// East Asian keyboards have wide forms of the characters of ASCII.
fn to_half_width(character: char) -> char {
    match character {
        '！'..='～' => char::from_u32(u32::from(character) - 0xfee0).unwrap_or(character),
        '￥' => '¥',
        _ => character,
    }
}

/// Returns what the separators of an unsigned number show, or `None` if it is no number.
fn judge_separators(body: &str) -> Option<SeparatorEvidence> {
    let separators: Vec<char> = body.chars().filter(|c| DIGIT_SEPARATORS.contains(c)).collect();
    let mut groups: Vec<&str> = body.split(DIGIT_SEPARATORS).collect();
    if groups.iter().any(|group| group.is_empty() || !group.bytes().all(|byte| byte.is_ascii_digit())) {
        // What remains are `.5` and numbers with an exponent.
        body.replace(',', ".").parse::<f64>().ok().filter(|number| number.is_finite())?;
        let format = separators.first().copied().map(NumberFormat::with_decimal);
        return Some(format.map_or(SeparatorEvidence::Whole, SeparatorEvidence::Certain));
    }
    let evidence = match separators[..] {
        [only @ ('.' | ',')] if groups[1].len() == 3 && groups[0].len() <= 3 && !groups[0].starts_with('0') => {
            SeparatorEvidence::Ambiguous(only)
        }
        // A decimal separator occurs only once, so a repeated separator groups thousands.
        [ref earlier @ .., last @ ('.' | ',')] if earlier.contains(&last) => {
            SeparatorEvidence::Certain(NumberFormat::with_grouping(last))
        }
        [.., last @ ('.' | ',')] => {
            groups.pop();
            SeparatorEvidence::Certain(NumberFormat::with_decimal(last))
        }
        _ => SeparatorEvidence::Whole,
    };
    let has_one_grouping = separators[..groups.len() - 1].windows(2).all(|pair| pair[0] == pair[1]);
    let is_grouped_by_mark = separators.contains(&'.') || separators.contains(&',');
    let is_consistent = has_one_grouping || !is_grouped_by_mark;
    (is_consistent && are_thousands_groups(&groups)).then_some(evidence)
}

/// Returns true if the groups of digits have the lengths of grouped thousands, as in `1,234,567` or India's
/// `12,34,567`. A single group may have any length.
fn are_thousands_groups(groups: &[&str]) -> bool {
    let [first, middle @ .., last] = groups else { return true };
    first.len() <= 3 && middle.iter().all(|group| matches!(group.len(), 2 | 3)) && last.len() == 3
}

/// Returns the currency that a symbol or a code of ISO 4217 stands for.
pub(crate) fn parse_currency(unit: &str) -> Option<&'static str> {
    if let Some(&(_, currency)) = CURRENCY_SYMBOLS.iter().find(|(symbol, _)| *symbol == unit) {
        return Some(currency);
    }
    if unit.len() != 3 {
        return None;
    }
    CURRENCY_CODES.split(' ').find(|code| *code == unit)
}

/// Writes a big-endian integer in two's complement, whose last `scale` digits are decimals.
pub(crate) fn decimal_text(bytes: &[u8], scale: usize) -> String {
    let number = BigInt::from_signed_bytes_be(bytes);
    let mut text = format!("{:0width$}", number.magnitude(), width = scale + 1);
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    if number.sign() == Sign::Minus { format!("-{text}") } else { text }
}

/// Parses a price by itself, such as `2.50 EUR`. Returns `None` if the currency is missing or the amount is ambiguous.
pub fn parse_price(text: &str) -> Option<Amount> {
    WrittenNumber::read(text)?.currency?;
    NumberFormat::Varied.parse_amount(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prices_are_read_as_shops_write_them() {
        let cases = [
            ("2.50 EUR", "2.50 EUR"),
            ("USD 15", "15 USD"),
            ("$1,299.00", "1299.00 $"),
            ("$1,299", "1299 $"),
            ("$5.00 CAD", "5.00 CAD"),
            ("1.299,00\u{a0}€", "1299.00 EUR"),
            ("9,9€", "9.9 EUR"),
            ("1 299 SEK", "1299 SEK"),
            ("CHF 1'299.50", "1299.50 CHF"),
            ("1.250.000 IDR", "1250000 IDR"),
            ("₹1,23,456", "123456 INR"),
            ("1.299 KWD", "1.299 KWD"),
            ("-3.00 GBP", "-3.00 GBP"),
        ];
        for (text, expected) in cases {
            let price = parse_price(text).expect(text);
            assert_eq!(format!("{} {}", price.digits, price.currency.unwrap()), expected);
        }
    }

    #[test]
    fn an_ambiguous_or_incomplete_price_is_not_read() {
        for text in ["1.299 EUR", "250 RPM", "15", "$5 - $10", "5-10 EUR", "from 5 EUR", "1,2,3 EUR", "EUR", "$.99"] {
            assert_eq!(parse_price(text), None, "{text}");
        }
    }

    #[test]
    fn the_format_of_the_column_decides_between_decimals_and_thousands() {
        let cases = [
            ("1.299", NumberFormat::Comma, 1299.0),
            ("1.299", NumberFormat::Point, 1.299),
            ("1.299", NumberFormat::Unknown, 1.299),
            ("22,368", NumberFormat::Comma, 22.368),
            ("22,368", NumberFormat::Point, 22368.0),
            ("12,- €", NumberFormat::Comma, 12.0),
            ("($1,200.50)", NumberFormat::Point, -1200.5),
            ("-$5", NumberFormat::Unknown, -5.0),
            ("5,50-", NumberFormat::Varied, -5.5),
            ("1,5E-03", NumberFormat::Comma, 0.0015),
            ("-.5", NumberFormat::Point, -0.5),
            ("１２．５", NumberFormat::Point, 12.5),
            ("3 eur", NumberFormat::Point, 3.0),
        ];
        for (text, format, number) in cases {
            assert_eq!(format.parse::<f64>(text), Ok(number), "{text}");
        }
    }

    #[test]
    fn a_number_that_contradicts_its_column_or_is_ambiguous_is_rejected() {
        let cases = [
            ("12.50", NumberFormat::Comma, "contradicts"),
            ("12,50", NumberFormat::Point, "contradicts"),
            ("1,299", NumberFormat::Unknown, "could be 1299 or 1.299"),
            ("1.299", NumberFormat::Varied, "could be 1299 or 1.299"),
            ("1.234,567.890", NumberFormat::Varied, "not a number"),
            ("--5", NumberFormat::Point, "not a number"),
            ("inf", NumberFormat::Point, "not a number"),
        ];
        for (text, format, problem) in cases {
            assert!(format.parse::<f64>(text).unwrap_err().contains(problem), "{text}");
        }
    }
}
