//! What the form of a single value says about whether it identifies a person.

use super::IdentifierKind;
use crate::pseudonym::parse_exported;
use crate::schema::attribute::{parse_location, parse_number, parse_numbers, parse_time_ms};
use std::net::{Ipv4Addr, Ipv6Addr};

/// A whole number with this many digits is rarely a quantity.
const MIN_IDENTIFIER_DIGITS: usize = 7;
/// The digits of a phone number without a country code, which must be more than those of a date.
const MIN_NATIONAL_PHONE_DIGITS: usize = 9;
/// The limit of ITU-T E.164.
const MAX_PHONE_DIGITS: usize = 15;
/// Beside digits, this many letters are a unit, a currency, a month or a time zone.
const MAX_UNIT_LETTERS: usize = 3;
/// Coordinates with this many decimals point to a house.
const MIN_PRECISE_DECIMALS: usize = 3;

/// Returns the kind of identifier that a value is or contains.
pub(super) fn identifier_by_form(value: &str) -> Option<IdentifierKind> {
    let value = value.trim();
    if has_email_address(value) {
        Some(IdentifierKind::EmailAddress)
    } else if digit_count(value) < 2 {
        None
    } else if has_ip_address(value) {
        Some(IdentifierKind::IpAddress)
    } else if is_iban(value) || digit_runs(value).any(is_card_number) {
        Some(IdentifierKind::AccountNumber)
    } else if is_national_phone_number(value) || has_international_phone_number(value) {
        Some(IdentifierKind::PhoneNumber)
    } else {
        None
    }
}

/// Returns false for quantities, times, short codes and pseudonyms, which identify nobody even if they are unique.
pub(super) fn could_be_identifier(value: &str) -> bool {
    if is_long_number(value) {
        return true;
    }
    if parse_location(value).is_some() {
        return value.rsplit_once('.').is_some_and(|(_, decimals)| decimals.len() >= MIN_PRECISE_DECIMALS);
    }
    if parse_numbers(value).is_some() || parse_exported(value).is_some() || is_short_code(value) {
        return false;
    }
    let letter_count = value.chars().filter(|letter| letter.is_alphabetic()).count();
    if digit_count(value) == 0 {
        letter_count > 0
    } else {
        letter_count > MAX_UNIT_LETTERS && parse_time_ms(value).is_none()
    }
}

/// Returns true for several words that begin and end with a capitalized one, for a street with a house number, and for
/// a long number.
pub(super) fn resembles_name_or_address(value: &str) -> bool {
    let words: Vec<&str> = value.split_whitespace().collect();
    let [first, .., last] = words[..] else { return is_long_number(value) };
    if digit_count(value) == 0 {
        return [first, last]
            .iter()
            .all(|word| word.starts_with(|letter: char| letter.is_alphabetic() && !letter.is_lowercase()));
    }
    // The name of a device also ends in a number, but is short.
    let is_long = words.len() > 2 || first.chars().count() > "Android".len();
    is_long && words.iter().any(|word| word.starts_with(|digit: char| digit.is_ascii_digit()))
}

fn digit_count(text: &str) -> usize {
    text.bytes().filter(u8::is_ascii_digit).count()
}

fn is_digit_or_separator(character: char) -> bool {
    character.is_ascii_digit() || " -./()".contains(character)
}

fn digit_groups(text: &str) -> Vec<&str> {
    text.split(|character: char| !character.is_ascii_digit()).filter(|group| !group.is_empty()).collect()
}

/// Returns the parts of a text that consist of digits and their separators.
fn digit_runs(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character| !is_digit_or_separator(character))
}

/// Returns true for the code of a country, a currency or a language, such as `DE`, `EUR` or `pt-BR`.
fn is_short_code(value: &str) -> bool {
    match value.as_bytes() {
        [_] | [_, _] | [_, _, b'-' | b'_', _, _] => value.is_ascii(),
        letters @ [_, _, _] => letters.iter().all(u8::is_ascii_uppercase),
        _ => false,
    }
}

/// Returns true for many digits that are no amount, date or time since 1970.
fn is_long_number(value: &str) -> bool {
    if !value.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-' || byte == b' ') {
        return false;
    }
    match digit_groups(value)[..] {
        [digits] => {
            let is_time = [10, 13, 16].contains(&digits.len()) && digits.starts_with('1');
            let is_date = digits.len() == 8 && (digits.starts_with("19") || digits.starts_with("20"));
            digits.len() >= MIN_IDENTIFIER_DIGITS && !is_time && !is_date
        }
        // Two numbers are a range.
        [] | [_, _] => false,
        _ => digit_count(value) >= MIN_NATIONAL_PHONE_DIGITS,
    }
}

/// Also finds an address in the query of a URL.
fn has_email_address(text: &str) -> bool {
    text.match_indices('@').chain(text.match_indices("%40")).any(|(start, sign)| {
        let has_mailbox = text[..start].ends_with(|last: char| last.is_alphanumeric() || "_-+.".contains(last));
        let mut rest = text[start + sign.len()..].split(|next: char| !next.is_alphanumeric() && !".-".contains(next));
        let domain = rest.next().unwrap_or_default().trim_end_matches('.');
        let top_level = domain.rsplit_once('.').map_or("", |(_, top_level)| top_level);
        has_mailbox && top_level.len() >= 2 && top_level.starts_with(char::is_alphabetic)
    })
}

fn has_ip_address(text: &str) -> bool {
    text.split(|character: char| !character.is_alphanumeric() && !".:".contains(character)).any(|word| {
        // A version such as that in `Chrome/120.0.0.0` ends in 0, and the address of a host does not.
        let is_host = |part: &str| part.parse::<Ipv4Addr>().is_ok_and(|address| address.octets()[3] != 0);
        word.split(':').any(is_host) || (digit_count(word) > 1 && word.parse::<Ipv6Addr>().is_ok())
    })
}

/// Checks the length, the first digit and the check digit of ISO/IEC 7812.
fn is_card_number(text: &str) -> bool {
    let digits = text.bytes().filter(u8::is_ascii_digit).map(|digit| u32::from(digit - b'0'));
    let is_plausible = (14..=19).contains(&digit_count(text))
        && !text.trim_end_matches(['.', ' ']).contains('.')
        && digit_groups(text).first().is_some_and(|group| group.len() >= 4 && !group.starts_with(['0', '1']));
    let weighted = digits.rev().zip([1, 2].into_iter().cycle()).map(|(digit, factor)| digit * factor);
    is_plausible && weighted.map(|product| product / 10 + product % 10).sum::<u32>().is_multiple_of(10)
}

/// Checks the form and the check digits of ISO 13616.
fn is_iban(text: &str) -> bool {
    let characters = text.chars().filter(|character| *character != ' ');
    let Some(mut values) = characters.map(|character| character.to_digit(36)).collect::<Option<Vec<u32>>>() else {
        return false;
    };
    if !(15..=34).contains(&values.len()) || !matches!(values[..4], [10..=35, 10..=35, 0..=9, 0..=9]) {
        return false;
    }
    values.rotate_left(4);
    values.iter().fold(0, |rest, value| (rest * if *value < 10 { 10 } else { 100 } + value) % 97) == 1
}

fn has_international_phone_number(text: &str) -> bool {
    text.split('+').skip(1).filter_map(|rest| digit_runs(rest).next()).any(|run| {
        let is_decimal = run.contains('.') && parse_number(run).is_some();
        !run.starts_with(' ') && !is_decimal && (MIN_IDENTIFIER_DIGITS..=MAX_PHONE_DIGITS).contains(&digit_count(run))
    })
}

/// Returns true for digits with a trunk prefix, or in groups that no date, range, amount or version has.
fn is_national_phone_number(text: &str) -> bool {
    let groups = digit_groups(text);
    let [first, later @ ..] = &groups[..] else { return false };
    if !text.chars().all(is_digit_or_separator)
        || !(MIN_NATIONAL_PHONE_DIGITS..=MAX_PHONE_DIGITS).contains(&digit_count(text))
        || later.iter().any(|group| group.len() < 2)
    {
        return false;
    }
    if first.len() > 1 && first.starts_with('0') {
        return true;
    }
    later.len() == 2 || (later.len() > 2 && !text.contains('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contact_details_and_account_numbers_are_known_by_their_form() {
        for (value, kind) in [
            ("Ada <ada@example.co.uk>", IdentifierKind::EmailAddress),
            ("/welcome?to=ada%40example.com&lang=en", IdentifierKind::EmailAddress),
            ("call +49 30 5550123", IdentifierKind::PhoneNumber),
            ("(415) 555-0123", IdentifierKind::PhoneNumber),
            ("06.12.34.56.78", IdentifierKind::PhoneNumber),
            ("203.0.113.7:443", IdentifierKind::IpAddress),
            ("2001:db8::7", IdentifierKind::IpAddress),
            ("4111 1111 1111 1111", IdentifierKind::AccountNumber),
            ("DE89 3704 0044 0532 0130 00", IdentifierKind::AccountNumber),
        ] {
            assert_eq!(identifier_by_form(value), Some(kind), "{value}");
        }
    }

    #[test]
    fn times_amounts_places_and_versions_are_no_identifiers() {
        for value in [
            "2026-01-02T03:04:05+01:00",
            "02.01.2026",
            "1767323045000",
            "0.123456789",
            "+1234567.5",
            "52.520008,13.404954",
            "Chrome/120.0.0.0",
            "120.0.6099.109",
            "@docent",
        ] {
            assert_eq!(identifier_by_form(value), None, "{value}");
        }
    }
}
