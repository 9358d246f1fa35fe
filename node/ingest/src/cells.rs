//! Reads flags and lists in the forms in which spreadsheets, databases and data frames write them.

use docent_types::limits::MAX_ATTRIBUTE_BYTES;
use serde_json::Value;

/// The maximum length of a text that is parsed as a list. No field could hold the elements of a longer one.
const MAX_LIST_BYTES: usize = 4 * MAX_ATTRIBUTE_BYTES;
const MAX_LIST_NESTING: usize = 8;
/// The keys that hold the name of an object in a list, as in `[{'id': 16, 'name': 'Animation'}]`.
const NAME_KEYS: [&str; 3] = ["name", "title", "label"];

/// Reads `true`, `yes`, `t`, `y`, `on` and `1` and their opposites, in any case.
pub fn parse_flag(text: &str) -> Option<bool> {
    match text.trim().to_lowercase().as_str() {
        "true" | "yes" | "t" | "y" | "on" | "1" | "1.0" => Some(true),
        "false" | "no" | "f" | "n" | "off" | "0" | "0.0" => Some(false),
        _ => None,
    }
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
            crate::numbers::parse_price(&text);
            let _ = crate::numbers::NumberFormat::Varied.parse_amount(&text);
        }
    }
}
