//! Generates docs/reference/ranking-features.md from the head comments of the features' files.

use super::built_in_names;

const INTRODUCTION: &str = "\
# Ranking features

<!-- Generated from the head comments in node/algorithms/src/ranker/features. To update it, run
     DOCENT_UPDATE_DOCS=1 cargo test -p docent-algorithms the_feature_reference_is_up_to_date -->

The ranker of a `hybrid` reads these features of each candidate. They have the same names in
[explanations](../recommending.md#inspect-a-score) and in [exported examples](../own-models.md#the-rankers-examples). A
feature that [the schema declares](../recommending.md#features-of-your-own) is named `window.NAME`.

Every value is a finite 32-bit float, and is 0 where a feature does not apply. Counts and durations are on the scale
`ln(1 + x)`, and a *logarithmic scale* is the same for a multiple of x.

| feature | meaning |
|---|---|
";

macro_rules! collect_sources {
    ($($variant:ident => $module:ident,)*) => {
        /// The source of each built-in feature, in the order of a feature vector.
        const SOURCES: &[&str] = &[$(include_str!(concat!(stringify!($module), ".rs"))),*];
    };
}

docent_model::with_built_in_features!(collect_sources);

#[test]
fn the_feature_reference_is_up_to_date() {
    let mut features: Vec<_> = built_in_names().zip(SOURCES).collect();
    features.sort_unstable();
    let mut page = INTRODUCTION.to_owned();
    for (name, source) in features {
        let head_comment: String = source.lines().map_while(|line| line.strip_prefix("//!")).collect();
        page += &format!("| `{name}` |{head_comment} |\n");
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/ranking-features.md");
    if std::env::var("DOCENT_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(path, &page).unwrap();
    }
    let committed_page = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed_page == page,
        "docs/reference/ranking-features.md is stale; run this test with DOCENT_UPDATE_DOCS=1"
    );
}
