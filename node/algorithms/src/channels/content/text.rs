//! Cuts words into fragments.
//!
//! Inflected forms and compounds share most of their character 4-grams, which therefore do the work of a stemmer and a
//! decompounder without knowing the language (McNamee and Mayfield, *Character n-gram tokenization for European
//! language text retrieval*, 2004). Models store hashes of the results, so a change needs a new [`TextAnalysis`].

use docent_placement::hash::fingerprint;
use std::ops::RangeInclusive;

const FRAGMENT_CHARS: usize = 4;
/// The lengths of the words that have fragments. A longer string is hardly a word.
const FRAGMENTED_WORD_CHARS: RangeInclusive<usize> = 3..=48;

/// How a model turns text into terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextAnalysis {
    /// Whole words in lower case. An incremental job keeps this if its parent has it.
    WholeWords,
    /// Words and labels after [`docent_serving::text_folding::fold`], and the [`fragments`] of words.
    Subwords,
}

/// Returns the fingerprints of the 4-grams of a word with a space at each end. A code with digits has none.
pub(super) fn fragments(word: &str) -> Vec<u64> {
    if !FRAGMENTED_WORD_CHARS.contains(&word.chars().count()) || word.chars().any(char::is_numeric) {
        return Vec::new();
    }
    let padded: String = [" ", word, " "].concat();
    let starts = padded.char_indices().map(|(start, _)| start);
    let ends = starts.clone().skip(FRAGMENT_CHARS).chain([padded.len()]);
    let mut fingerprints = Vec::with_capacity(word.len());
    fingerprints.extend(starts.zip(ends).map(|(start, end)| fingerprint(&padded[start..end])));
    fingerprints
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_serving::text_folding::fold;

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

    #[test]
    fn fragments_have_four_characters_of_any_width() {
        assert_eq!(fragments("tea"), [" tea", "tea "].map(fingerprint));
        assert_eq!(fragments("стол"), [" сто", "стол", "тол "].map(fingerprint));
    }
}
