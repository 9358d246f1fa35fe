//! Folds spelling variants together, and cuts words into fragments.
//!
//! Inflected forms and compounds share most of their character 4-grams, which therefore do the work of a stemmer and a
//! decompounder without knowing the language (McNamee and Mayfield, *Character n-gram tokenization for European
//! language text retrieval*, 2004). Models store hashes of the results, so a change needs a new [`TextAnalysis`].

use caseless::Caseless;
use std::ops::RangeInclusive;
use unicode_normalization::UnicodeNormalization;

const FRAGMENT_CHARS: usize = 4;
/// The lengths of the words that have fragments. A longer string is hardly a word.
const FRAGMENTED_WORD_CHARS: RangeInclusive<usize> = 3..=48;

/// How a model turns text into terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextAnalysis {
    /// Whole words in lower case, as in the models of 0.1.0.
    FirstRelease,
    /// Words and labels after [`fold`], and the [`fragments`] of words.
    Subwords,
}

impl TextAnalysis {
    /// Returns the analysis of a model that is trained from scratch in a cluster of this format.
    pub(crate) fn for_format(cluster_format: u8) -> TextAnalysis {
        if crate::first_release::is_required(cluster_format) {
            TextAnalysis::FirstRelease
        } else {
            TextAnalysis::Subwords
        }
    }
}

/// Removes the differences of Unicode form, width, case and accents. The result stays decomposed, so that the fragments
/// of a Korean word consist of letters and not of syllables.
pub(super) fn fold(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = String::with_capacity(text.len());
    // The trademark sign would decompose into two more letters of its word.
    for character in text.chars().filter(|character| *character != '™').nfkd().default_case_fold().nfkd() {
        match character {
            // These have no decomposition.
            'æ' => folded.push_str("ae"),
            'œ' => folded.push_str("oe"),
            'ø' => folded.push('o'),
            'ł' => folded.push('l'),
            'đ' => folded.push('d'),
            'ı' => folded.push('i'),
            '’' => folded.push('\''),
            _ if is_optional_mark(character) => {}
            _ => folded.push(character),
        }
    }
    folded
}

/// Returns true for the marks that writers often leave out. Others, such as the vowels of Indic scripts, must stay.
fn is_optional_mark(character: char) -> bool {
    let is_accent = matches!(character, '\u{300}'..='\u{36f}');
    let is_hebrew_point = matches!(character, '\u{591}'..='\u{5bd}' | '\u{5c1}' | '\u{5c2}');
    let is_arabic_mark = matches!(character, '\u{640}' | '\u{64b}'..='\u{655}');
    let is_soft_hyphen = character == '\u{ad}';
    is_accent || is_hebrew_point || is_arabic_mark || is_soft_hyphen
}

/// Returns the 4-grams of a word with a space at each end. A code with digits has none.
pub(super) fn fragments(word: &str) -> Vec<String> {
    if !FRAGMENTED_WORD_CHARS.contains(&word.chars().count()) || word.chars().any(char::is_numeric) {
        return Vec::new();
    }
    let padded: Vec<char> = [' '].into_iter().chain(word.chars()).chain([' ']).collect();
    padded.windows(FRAGMENT_CHARS).map(|window| window.iter().collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_word_are_folded_together_and_different_words_are_not() {
        for (a, b) in [
            ("Café", "cafe\u{301}"),
            ("CAFÉ", "cafe"),
            ("Straße", "STRASSE"),
            ("ＵＳＢ™", "usb"),
            ("ｶﾒﾗ", "カメラ"),
            ("IŞIK", "ışık"),
            ("Łódź", "lodz"),
            ("ΚΑΦΕΣ", "καφές"),
        ] {
            assert_eq!(fold(a), fold(b));
        }
        for (a, b) in [("バス", "パス"), ("कुल", "कल")] {
            assert_ne!(fold(a), fold(b));
        }
    }

    #[test]
    fn inflected_and_compound_words_share_fragments() {
        for (a, b) in
            [("mug", "mugs"), ("Uhr", "Armbanduhr"), ("Lampe", "Tischlampen"), ("лампа", "лампы"), ("가방", "여행가방")]
        {
            let others = fragments(&fold(b));
            assert!(fragments(&fold(a)).iter().any(|fragment| others.contains(fragment)), "{a} and {b}");
        }
        assert!(fragments("sku12345").is_empty());
    }
}
