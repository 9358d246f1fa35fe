//! Reads flags, lists and prices in the forms in which spreadsheets, databases, data frames and product feeds write
//! them.

use docent_types::limits::MAX_VECTOR_BYTES;
use serde_json::Value;

/// The maximum length of a text that is parsed as a list. No field could hold the elements of a longer one.
const MAX_LIST_BYTES: usize = 4 * MAX_VECTOR_BYTES;
const MAX_LIST_NESTING: usize = 8;
/// The keys that hold the name of an object in a list, as in `[{'id': 16, 'name': 'Animation'}]`.
const NAME_KEYS: [&str; 3] = ["name", "title", "label"];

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
/// Currencies whose amounts are written with a decimal point, so that `1,299` is more than a thousand.
const DECIMAL_POINT_CURRENCIES: [&str; 10] = ["$", "¥", "USD", "GBP", "JPY", "CNY", "INR", "KRW", "AUD", "CAD"];
/// Currencies with three decimals, so that `1.299` is less than two.
const THREE_DECIMAL_CURRENCIES: [&str; 5] = ["BHD", "JOD", "KWD", "OMR", "TND"];
/// The characters that may stand between the digits of an amount. The last two are non-breaking spaces.
const DIGIT_SEPARATORS: [char; 6] = ['.', ',', ' ', '\'', '\u{a0}', '\u{202f}'];

/// Reads `true`, `yes`, `t`, `y`, `on` and `1` and their opposites, in any case.
pub fn parse_flag(text: &str) -> Option<bool> {
    match text.trim().to_lowercase().as_str() {
        "true" | "yes" | "t" | "y" | "on" | "1" | "1.0" => Some(true),
        "false" | "no" | "f" | "n" | "off" | "0" | "0.0" => Some(false),
        _ => None,
    }
}

/// An amount of money.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedPrice {
    /// A plain decimal number, with the digits as they were written.
    pub amount: String,
    /// A code of ISO 4217, or a symbol that several currencies share.
    pub currency: &'static str,
}

/// Parses a price such as `2.50 EUR`, `$1,299.00` or `1.299,00 €`. Returns `None` if the currency is missing or the
/// amount is ambiguous.
pub fn parse_price(text: &str) -> Option<ParsedPrice> {
    let text = text.trim();
    let start = text.find(is_digit_or_minus)?;
    let end = text.rfind(is_digit_or_minus)? + 1;
    let unit = match (text[..start].trim(), text[end..].trim()) {
        (unit, "") | ("", unit) => unit,
        // A price may have both a symbol and a code, as in `$5.00 USD`. The code is the more precise of the two.
        (symbol, code) if parse_currency(symbol).is_some() => code,
        _ => return None,
    };
    let currency = parse_currency(unit)?;
    Some(ParsedPrice { amount: parse_amount(&text[start..end], currency)?, currency })
}

fn is_digit_or_minus(c: char) -> bool {
    c.is_ascii_digit() || c == '-'
}

/// Returns the currency that a symbol or a code of ISO 4217 stands for.
fn parse_currency(unit: &str) -> Option<&'static str> {
    if let Some(&(_, currency)) = CURRENCY_SYMBOLS.iter().find(|(symbol, _)| *symbol == unit) {
        return Some(currency);
    }
    if unit.len() != 3 {
        return None;
    }
    CURRENCY_CODES.split(' ').find(|code| *code == unit)
}

/// Normalizes a number with a decimal comma or grouped thousands. Returns `None` for an ambiguous one such as `1,299`,
/// unless the `currency` decides.
pub fn parse_amount(text: &str, currency: &str) -> Option<String> {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = &text[sign.len()..];
    let separators: Vec<char> = unsigned.chars().filter(|c| DIGIT_SEPARATORS.contains(c)).collect();
    let mut groups: Vec<&str> = unsigned.split(DIGIT_SEPARATORS).collect();
    if groups.iter().any(|group| group.is_empty() || !group.bytes().all(|byte| byte.is_ascii_digit())) {
        return None;
    }
    let has_fraction = match separators[..] {
        // In `1,299` and `1.299` the separator could mark either decimals or thousands.
        [only @ ('.' | ',')] if groups[1].len() == 3 && groups[0].len() <= 3 && groups[0] != "0" => {
            let has_decimal_point =
                DECIMAL_POINT_CURRENCIES.contains(&currency) || THREE_DECIMAL_CURRENCIES.contains(&currency);
            if !has_decimal_point {
                return None;
            }
            only == '.'
        }
        // A decimal separator occurs only once, so a repeated separator groups thousands.
        [ref earlier @ .., last @ ('.' | ',')] => !earlier.contains(&last),
        _ => false,
    };
    let fraction = if has_fraction { groups.pop() } else { None };
    if !are_thousands_groups(&groups) {
        return None;
    }
    let whole = groups.concat();
    match fraction {
        Some(fraction) => Some(format!("{sign}{whole}.{fraction}")),
        None => Some(format!("{sign}{whole}")),
    }
}

/// Returns true if the groups of digits have the lengths of grouped thousands, as in `1,234,567` or India's
/// `12,34,567`. A single group may have any length.
fn are_thousands_groups(groups: &[&str]) -> bool {
    let [first, middle @ .., last] = groups else { return true };
    first.len() <= 3 && middle.iter().all(|group| matches!(group.len(), 2 | 3)) && last.len() == 3
}

/// Reads a list as JSON, Python, NumPy, Spark or PostgreSQL write it: `["a", "b"]`, `['a' 'b']`, `[a, b]` or `{a,b}`.
pub fn parse_list(text: &str) -> Option<Vec<Value>> {
    let text = text.trim();
    if text.len() > MAX_LIST_BYTES || !text.starts_with(['[', '{']) {
        return None;
    }
    if let Ok(Value::Array(elements)) = serde_json::from_str::<Value>(text) {
        return Some(elements);
    }
    let mut parser = LiteralParser { rest: text };
    match parser.parse_value(0)? {
        Value::Array(elements) if parser.rest.is_empty() => Some(elements),
        _ => None,
    }
}

/// Returns the texts, numbers and objects' names in a list, with inner lists flattened and nulls left out. Returns
/// `None` if an object has no name.
pub fn element_names(elements: &[Value]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for element in elements {
        match element {
            Value::Null => {}
            Value::String(text) => names.push(text.clone()),
            Value::Number(_) | Value::Bool(_) => names.push(element.to_string()),
            Value::Array(inner) => names.extend(element_names(inner)?),
            Value::Object(object) => {
                let name = NAME_KEYS.iter().find_map(|key| object.get(*key)?.as_str())?;
                names.push(name.to_owned());
            }
        }
    }
    Some(names)
}

/// A lenient parser of printed lists and dictionaries.
struct LiteralParser<'a> {
    /// The text that has not been parsed yet.
    rest: &'a str,
}

impl LiteralParser<'_> {
    /// Skips white space, and then `expected` if it is next. Returns whether it was.
    fn consume(&mut self, expected: char) -> bool {
        self.rest = self.rest.trim_start();
        let Some(rest) = self.rest.strip_prefix(expected) else { return false };
        self.rest = rest;
        true
    }

    fn parse_value(&mut self, depth: usize) -> Option<Value> {
        if depth > MAX_LIST_NESTING {
            return None;
        }
        if self.consume('[') {
            return self.parse_collection(']', depth);
        }
        if self.consume('{') {
            return self.parse_collection('}', depth);
        }
        for quote in ['\'', '"'] {
            if self.consume(quote) {
                return self.parse_quoted(quote).map(Value::String);
            }
        }
        self.parse_bare_word()
    }

    /// Reads up to `close`. The result is an object if the elements are `key: value` pairs.
    fn parse_collection(&mut self, close: char, depth: usize) -> Option<Value> {
        let mut elements = Vec::new();
        let mut entries = serde_json::Map::new();
        while !self.consume(close) {
            let element = self.parse_value(depth + 1)?;
            if self.consume(':') {
                entries.insert(element.as_str()?.to_owned(), self.parse_value(depth + 1)?);
            } else {
                elements.push(element);
            }
            // NumPy writes no commas.
            self.consume(',');
        }
        if entries.is_empty() {
            return Some(Value::Array(elements));
        }
        elements.is_empty().then_some(Value::Object(entries))
    }

    /// Reads a text whose opening `quote` has been consumed, and resolves its backslash escapes.
    fn parse_quoted(&mut self, quote: char) -> Option<String> {
        let mut text = String::new();
        let mut chars = self.rest.chars();
        loop {
            match chars.next()? {
                '\\' => text.push(match chars.next()? {
                    'n' => '\n',
                    't' => '\t',
                    'r' => '\r',
                    'x' => hex_char(&mut chars, 2)?,
                    'u' => hex_char(&mut chars, 4)?,
                    other => other,
                }),
                c if c == quote => break,
                c => text.push(c),
            }
        }
        self.rest = chars.as_str();
        Some(text)
    }

    /// Reads an element without quotes. Several numbers with only spaces between them become a list, because NumPy
    /// prints arrays that way.
    fn parse_bare_word(&mut self) -> Option<Value> {
        let (word, rest) = self.rest.split_at(self.rest.find([',', ']', '}'])?);
        self.rest = rest;
        let word = word.trim();
        if matches!(word, "None" | "NULL" | "null" | "nan") {
            return Some(Value::Null);
        }
        let numbers: Option<Vec<Value>> = word.split_whitespace().map(parse_number).collect();
        match numbers {
            Some(numbers) if numbers.is_empty() => None,
            Some(mut numbers) if numbers.len() == 1 => numbers.pop(),
            Some(numbers) => Some(Value::Array(numbers)),
            None => Some(word.into()),
        }
    }
}

/// Reads a JSON number, or NumPy's `1.` and `1.e-05`. An id such as `007` is not a number.
fn parse_number(word: &str) -> Option<Value> {
    let word = word.strip_suffix('.').unwrap_or(word).replace(".e", "e");
    word.parse().ok().map(Value::Number)
}

/// Reads the hexadecimal digits of an escape such as `\xe9` or `\u00e9`.
fn hex_char(chars: &mut std::str::Chars<'_>, digits: usize) -> Option<char> {
    let hex: String = chars.take(digits).collect();
    char::from_u32(u32::from_str_radix(&hex, 16).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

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
            assert_eq!(format!("{} {}", price.amount, price.currency), expected);
        }
    }

    #[test]
    fn an_ambiguous_or_incomplete_price_is_not_read() {
        for text in ["1.299 EUR", "250 RPM", "15", "$5 - $10", "5-10 EUR", "from 5 EUR", "1,2,3 EUR", "EUR", "$.99"] {
            assert_eq!(parse_price(text), None, "{text}");
        }
    }

    /// Parses a list and joins the names of its elements with `|`.
    fn joined_names(text: &str) -> Option<String> {
        let elements = parse_list(text)?;
        Some(element_names(&elements)?.join("|"))
    }

    #[test]
    fn lists_are_read_as_tools_print_them() {
        let cases = [
            (r#"["a", "b\u00e9"]"#, "a|b\u{e9}"),
            (r#"['a, b', "it's", 'x\'y', None]"#, "a, b|it's|x'y"),
            ("['a' 'b'\n 'c']", "a|b|c"),
            ("[Home & Garden, Toys]", "Home & Garden|Toys"),
            (r#"{red,"light blue",007}"#, "red|light blue|007"),
            ("[{'id': 16, 'name': 'Animation'}, {'id': 35, 'name': 'Comedy'}]", "Animation|Comedy"),
            ("[['Books', 'Poetry'], ['Gifts']]", "Books|Poetry|Gifts"),
            ("[ 0.5 -1.   2.25]", "0.5|-1|2.25"),
            ("[]", ""),
            ("{}", ""),
        ];
        for (text, expected) in cases {
            assert_eq!(joined_names(text).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn text_that_is_not_a_list_of_names_is_not_read() {
        for text in ["a|b", "[REC] 2", "[a", r#"{"a": 1}"#, "[{'id': 1}]", "[,]"] {
            assert_eq!(joined_names(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics_or_hangs_a_reader(text in r#"[\[\]{}'",:\\ a01.\-€$ux]{0,24}"#) {
            parse_list(&text);
            parse_list(&format!("[{text}]"));
            parse_price(&text);
            parse_amount(&text, "");
        }
    }
}
