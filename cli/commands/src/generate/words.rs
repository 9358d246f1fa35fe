//! The text of generated data: titles made of random syllables, category names and demographic values.

use crate::generate::rng::RandomStream;

/// Names of the latent clusters, repeated with a number when there are more.
const CATEGORIES: [&str; 24] = [
    "Adventure",
    "Animation",
    "Biography",
    "Comedy",
    "Crime",
    "Documentary",
    "Drama",
    "Family",
    "Fantasy",
    "History",
    "Horror",
    "Music",
    "Mystery",
    "Nature",
    "Philosophy",
    "Poetry",
    "Romance",
    "Satire",
    "Science",
    "Sport",
    "Thriller",
    "Travel",
    "War",
    "Western",
];

// A syllable is an onset, a nucleus and a coda. The empty codas make open syllables more likely.
const ONSETS: [&str; 18] =
    ["b", "br", "c", "d", "f", "g", "gl", "k", "l", "m", "n", "p", "r", "s", "st", "t", "v", "z"];
const NUCLEI: [&str; 8] = ["a", "e", "i", "o", "u", "ai", "ea", "io"];
const CODAS: [&str; 8] = ["", "", "", "l", "n", "r", "s", "th"];
const TITLE_TEMPLATES: [&str; 5] = ["The {}", "{} and {}", "{} of {}", "{} {}", "Return to {}"];

/// The values of a user's `country` attribute.
pub const COUNTRIES: [&str; 12] = ["br", "ca", "de", "es", "fr", "gb", "in", "it", "jp", "pl", "us", "za"];
/// The values of a user's `age` attribute.
pub const AGES: [&str; 6] = ["13-17", "18-24", "25-34", "35-49", "50-64", "65+"];
/// Devices for sessions; a repeated entry is drawn more often.
pub const DEVICES: [&str; 4] = ["phone", "phone", "desktop", "tablet"];

/// Returns the category name of the cluster with this number.
pub fn category_name(number: usize) -> String {
    let name = CATEGORIES[number % CATEGORIES.len()];
    match number / CATEGORIES.len() {
        0 => name.to_owned(),
        round => format!("{name} {}", round + 1),
    }
}

/// Returns a capitalized word of two or three syllables.
pub fn random_word(rng: &mut RandomStream) -> String {
    let mut word = String::new();
    for _ in 0..2 + rng.next_below(2) {
        for part in [*rng.choose(&ONSETS), *rng.choose(&NUCLEI), *rng.choose(&CODAS)] {
            word.push_str(part);
        }
    }
    // Syllables are ASCII.
    word[..1].make_ascii_uppercase();
    word
}

/// Returns a title such as `The Brelan` or `Stiova of Gleanath`.
pub fn random_title(rng: &mut RandomStream) -> String {
    let template = *rng.choose(&TITLE_TEMPLATES);
    let mut title = String::new();
    for (index, part) in template.split("{}").enumerate() {
        if index > 0 {
            title.push_str(&random_word(rng));
        }
        title.push_str(part);
    }
    title
}
