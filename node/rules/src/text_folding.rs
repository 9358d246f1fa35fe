//! Folds spelling variants together. Models store hashes of the results, so a change needs a new text analysis there.

use caseless::Caseless;
use unicode_normalization::UnicodeNormalization;

/// Removes the differences of Unicode form, width, case and accents. The result stays decomposed, so that the fragments
/// of a Korean word consist of letters and not of syllables.
pub fn fold(text: &str) -> String {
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
}
