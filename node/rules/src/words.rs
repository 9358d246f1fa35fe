//! Cuts titles and queries into words. No character has a special meaning in a query.

use crate::text_folding::fold;
use std::collections::BTreeSet;
use unicode_normalization::char::is_combining_mark;

/// A word that a title must match.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueryWord {
    pub text: String,
    pub kind: CharacterKind,
    /// True for the last word, which the user may still be typing.
    pub may_be_unfinished: bool,
}

/// A word ends where the kind of its characters changes, so that `500ml` equals `500 ml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CharacterKind {
    Letter,
    Digit,
    /// A character of a script without spaces between words, such as Chinese, Japanese or Thai.
    Unspaced,
    Separator,
}

fn kind_of(character: char) -> CharacterKind {
    match character {
        // Variation selectors are combining marks, but belong to emoji.
        '\u{fe00}'..='\u{fe0f}' => CharacterKind::Separator,
        _ if character.is_numeric() => CharacterKind::Digit,
        _ if !character.is_alphabetic() && !is_combining_mark(character) => CharacterKind::Separator,
        // These are Thai and Lao, Burmese, Khmer, kana and ideographs, and rare ideographs.
        '\u{e00}'..='\u{eff}' | '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' => CharacterKind::Unspaced,
        '\u{3000}'..='\u{9fff}' | '\u{20000}'..='\u{3ffff}' => CharacterKind::Unspaced,
        _ => CharacterKind::Letter,
    }
}

/// Visits the words of a folded text. In a script without spaces, each character forms a word with the next one.
fn for_each_word(text: &str, mut visit: impl FnMut(&str, CharacterKind)) {
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let kind = kind_of(first);
        let max_chars = if kind == CharacterKind::Unspaced { 2 } else { usize::MAX };
        let characters = rest.chars().take(max_chars).take_while(|character| kind_of(*character) == kind);
        let word_bytes: usize = characters.map(char::len_utf8).sum();
        if kind != CharacterKind::Separator {
            visit(&rest[..word_bytes], kind);
        }
        let step = if kind == CharacterKind::Unspaced { first.len_utf8() } else { word_bytes };
        rest = &rest[step..];
    }
}

/// Visits the terms under which a title is indexed, some of them repeatedly. Words that punctuation connects are also
/// joined, so that `tlight` finds `T-LIGHT`.
pub fn for_each_term(title: &str, mut visit: impl FnMut(&str)) {
    let is_separator = |character| kind_of(character) == CharacterKind::Separator;
    for chunk in fold(title).split_whitespace() {
        for_each_word(chunk, |word, _| visit(word));
        if chunk.contains(is_separator) {
            for_each_word(&chunk.replace('\'', ""), |word, _| visit(word));
            for_each_word(&chunk.replace(is_separator, ""), |word, _| visit(word));
        }
    }
}

/// Returns the distinct words of a query.
pub fn query_words(text: &str) -> BTreeSet<QueryWord> {
    let mut words = Vec::new();
    for_each_word(&fold(text).replace('\'', ""), |word, kind| {
        words.push(QueryWord { text: word.to_owned(), kind, may_be_unfinished: false });
    });
    if let Some(last) = words.last_mut() {
        last.may_be_unfinished = true;
    }
    words.into_iter().collect()
}

/// Returns the distinct terms by which a filter finds a title, separated by spaces.
pub fn filter_terms(title: &str) -> String {
    let mut terms = BTreeSet::new();
    for_each_term(title, |term| {
        terms.insert(term.to_owned());
        // In a script without spaces, a query's last word is one character, even where the title goes on.
        if let Some(first) = term.chars().next()
            && kind_of(first) == CharacterKind::Unspaced
        {
            terms.insert(first.to_string());
        }
    });
    Vec::from_iter(terms).join(" ")
}
