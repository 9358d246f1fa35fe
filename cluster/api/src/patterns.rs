//! The regular expressions with which the OpenAPI document describes text that the server parses.
//!
//! They use only syntax that JavaScript, Python and Rust share, because validators are written in all of these.

use docent_types::collection::MAX_DROP_KEEP_MS;
use docent_types::experiment::MAX_ATTRIBUTION_WINDOW_HOURS;
use docent_types::limits::{MAX_NAME_BYTES, MAX_REQUEST_EVENT_TYPES, MAX_WINDOW_HOURS};
use docent_types::schema::MAX_HIDE_DAYS;
use docent_types::schema::attribute::MAX_VECTOR_LENGTH;

/// The name of a scenario, a schedule, a study, an experiment, an arm or a key.
pub(crate) const NAME: &str = "^[a-z0-9_-]+$";
/// The name of a collection.
pub(crate) const COLLECTION_NAME: &str = "^[a-z0-9][a-z0-9_-]*$";
/// The cursor of a list or a listing: URL-safe Base64 without padding.
pub(crate) const CURSOR: &str = "^[A-Za-z0-9_-]+$";
/// A session token: bytes in hexadecimal.
pub(crate) const SESSION_TOKEN: &str = "^([0-9a-fA-F]{2})+$";
/// The id of an API key.
pub(crate) const KEY_ID: &str = "^[0-9a-fA-F]{16}$";
/// The id of a join token or of a receipt.
pub(crate) const RANDOM_ID: &str = "^[0-9a-fA-F]{32}$";
/// An `ETag`, with its quotes.
pub(crate) const ETAG: &str = "^\"[0-9a-fA-F]{16}\"$";
/// An RFC 3339 time whose year is 1970 or later.
pub(crate) const YEAR_FROM_1970: &str = "^(19[7-9]|[2-9])";
/// At least one byte in standard Base64. The bits that the padding leaves unused must be 0.
pub(crate) const BASE64: &str =
    "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{4}|[A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)$";
/// Text without control characters.
pub(crate) const FILE_NAME: &str = r"^[^\x00-\x1f\x7f-\x9f]*$";
/// Text without quotes and line breaks.
pub(crate) const DELIMITER: &str = r#"^[^"\r\n]*$"#;
/// A string in a list of an attribute. The stored text separates them by bars.
pub(crate) const TAG: &str = "^[^|]*$";
/// Keys with dots between them.
pub(crate) const PROPERTY_PATH: &str = r"^[^.]+(\.[^.]+)*$";
/// The name of a tracked event, which needs a letter or a digit of any script.
pub(crate) const TRACKED_EVENT_NAME: &str = r"[\p{L}\p{N}]";
/// The code of a currency, or a symbol that several currencies share.
pub(crate) const CURRENCY: &str = "^([A-Z]{3}|[$]|¥)$";
/// The scope of a declared feature.
pub(crate) const FEATURE_SCOPE: &str = r"^(item|user|user x [\s\S]+)$";
/// The names that a filter can use, but that are neither a field nor an attribute of an item.
pub(crate) const FILTER_ONLY_NAME: &str = r"^(popularity$|user\.[\s\S])";
/// An origin with the default port of its scheme, which browsers leave out.
pub(crate) const ORIGIN_WITH_DEFAULT_PORT: &str = "^(http://.*:80|https://.*:443)$";

/// The white space that parsers ignore around a value.
const SPACES: &str = r"[\t-\r ]*";

/// Returns a group that matches the decimal numbers from 1 to `max`, without leading zeros.
fn one_to(max: u32) -> String {
    let digits = max.to_string();
    let mut alternatives = Vec::new();
    if digits.len() > 1 {
        alternatives.push(format!("[1-9][0-9]{{0,{}}}", digits.len() - 2));
    }
    // A smaller number of the same length shares a prefix with `max`, and then has a smaller digit.
    for (index, digit) in digits.bytes().enumerate() {
        let lowest = if index == 0 { b'1' } else { b'0' };
        if digit > lowest {
            let prefix = &digits[..index];
            let free_digits = "[0-9]".repeat(digits.len() - index - 1);
            alternatives.push(format!("{prefix}[{}-{}]{free_digits}", char::from(lowest), char::from(digit - 1)));
        }
    }
    alternatives.push(digits);
    format!("({})", alternatives.join("|"))
}

fn hours_days_or_weeks(max_hours: u32) -> String {
    format!("{}h|{}d|{}w", one_to(max_hours), one_to(max_hours / 24), one_to(max_hours / (7 * 24)))
}

/// The window of popular and trending items.
pub(crate) fn window() -> String {
    format!("^0*({})$", hours_days_or_weeks(MAX_WINDOW_HOURS))
}

/// The attribution window of an experiment.
pub(crate) fn attribution_window() -> String {
    format!("^0*({})$", hours_days_or_weeks(MAX_ATTRIBUTION_WINDOW_HOURS))
}

/// The spellings of a duration that are documented: `90s`, `90m`, `36h30m` or `1h 30m 10s`. The parser knows others.
fn seconds_or_minutes(max_hours: u32) -> String {
    let seconds = one_to(max_hours * 3_600);
    let minutes = one_to(max_hours * 60);
    let hours = one_to(max_hours - 1);
    format!("{seconds}s|{minutes}m|{hours}h ?[0-5]?[0-9]m( ?[0-5]?[0-9]s)?|[1-5]?[1-9]m ?[0-5]?[0-9]s")
}

/// The time between two jobs of a schedule: up to 366 days, which cannot be written in days.
pub(crate) fn schedule_interval() -> String {
    let max_hours = 366 * 24;
    format!("^({}|{}h)$", seconds_or_minutes(max_hours), one_to(max_hours))
}

/// The lifetime of an API key: up to 3,660 days.
pub(crate) fn key_lifetime() -> String {
    let max_hours = 3_660 * 24;
    format!("^({}|{})$", seconds_or_minutes(max_hours), hours_days_or_weeks(max_hours))
}

/// The time for which a dropped collection is kept.
pub(crate) fn drop_keep_time() -> String {
    let max_hours = (MAX_DROP_KEEP_MS / 3_600_000) as u32;
    format!("^(0[smhd]|{}|{})$", seconds_or_minutes(max_hours), hours_days_or_weeks(max_hours))
}

/// How long an event hides its item.
pub(crate) fn hide_policy() -> String {
    format!(r"^{SPACES}(never|always|\+?0*{}{SPACES}(days?)?){SPACES}$", one_to(MAX_HIDE_DAYS))
}

fn attribute_type(names: &str) -> String {
    format!("^{SPACES}({names}|vector +0*{}){SPACES}$", one_to(MAX_VECTOR_LENGTH.into()))
}

/// The type of an attribute of items.
pub(crate) fn item_attribute_type() -> String {
    attribute_type("text|tags|number|time|flag|place|user")
}

/// The type of an attribute of users.
pub(crate) fn user_attribute_type() -> String {
    attribute_type("text|tags|number|time|flag|place")
}

fn degrees(max: u32) -> String {
    format!(r" *[+-]?({max}(\.0*)?|(0|{})(\.[0-9]*)?) *", one_to(max - 1))
}

/// A latitude and a longitude, or nothing.
pub(crate) fn place() -> String {
    format!("^({},{})?$", degrees(90), degrees(180))
}

/// Names of event types with commas between them.
pub(crate) fn event_type_list() -> String {
    let name = format!("[^,]{{1,{MAX_NAME_BYTES}}}");
    format!("^{name}(,{name}){{0,{}}}$", MAX_REQUEST_EVENT_TYPES - 1)
}

/// An origin as browsers send it.
pub(crate) fn origin() -> String {
    let host = r"[a-z0-9._-]+|\[[0-9a-f]{0,4}(:[0-9a-f]{0,4}){2,7}\]";
    format!("^[a-z][a-z0-9+.-]{{0,31}}://({host})(:{})?$", one_to(u16::MAX.into()))
}

/// The name of a character encoding in either case. These are the names of the WHATWG Encoding Standard and their most
/// common aliases; the parser knows all of its aliases.
pub(crate) fn encoding_name() -> String {
    let names = "utf-?8|utf-16(le|be)?|(us-)?ascii|latin[1-6]|iso-8859-([1-9]|1[013-6]|8-i)|(windows-|cp)125[0-8]|\
                 windows-874|ibm866|koi8-[ru]|macintosh|x-mac-cyrillic|gbk|gb2312|gb18030|big5|euc-(jp|kr)|\
                 iso-2022-jp|shift[_-]jis|sjis";
    format!("^({names}|{}|Big5|Shift_JIS)$", names.to_uppercase())
}

/// One shard.
pub(crate) fn shard() -> String {
    format!("^(users|items)/0*(0|{})$", one_to(u16::MAX.into()))
}

/// One shard, or all shards of a keyspace.
pub(crate) fn shard_or_keyspace() -> String {
    format!("^(users|items)(/0*(0|{}))?$", one_to(u16::MAX.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_numbers_lists_shorter_numbers_then_smaller_digits_then_the_maximum() {
        assert_eq!(one_to(1), "(1)");
        assert_eq!(one_to(7), "([1-6]|7)");
        assert_eq!(one_to(100), "([1-9][0-9]{0,1}|100)");
        assert_eq!(one_to(3_650), "([1-9][0-9]{0,2}|[1-2][0-9][0-9][0-9]|3[0-5][0-9][0-9]|36[0-4][0-9]|3650)");
    }
}
