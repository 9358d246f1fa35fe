//! Generates the tables of plans and terms in docs/reference/scoring.md.

use crate::plan::PLANS;

const START_MARKER: &str = "cargo test -p docent-scoring -->\n";
const END_MARKER: &str = "<!-- End of the generated part -->";

fn tables() -> String {
    let mut plans = "| lists | base score | model terms | live terms |\n|---|---|---|---|\n".to_owned();
    let mut terms = "| term | what it does |\n|---|---|\n".to_owned();
    for plan in PLANS {
        let model_terms = Vec::from_iter(plan.model_terms.iter().map(|term| (term.name, term.description)));
        let live_terms = Vec::from_iter(plan.live_terms.iter().map(|term| (term.name, term.description)));
        plans +=
            &format!("| {} | {} | {} | {} |\n", plan.lists, plan.base_score, names(&model_terms), names(&live_terms));
        for (name, description) in model_terms.iter().chain(&live_terms) {
            let row = format!("| `{name}` | {description} |\n");
            if !terms.contains(&row) {
                terms += &row;
            }
        }
    }
    format!("\n{plans}\n{terms}\n")
}

fn names(terms: &[(&str, &str)]) -> String {
    Vec::from_iter(terms.iter().map(|(name, _)| format!("`{name}`"))).join(", ")
}

#[test]
fn the_page_on_scoring_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/scoring.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (before, rest) = page.split_once(START_MARKER).unwrap();
    let (committed, after) = rest.split_once(END_MARKER).unwrap();
    if std::env::var("DOCENT_UPDATE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(path, [before, START_MARKER, &tables(), END_MARKER, after].concat()).unwrap();
    } else {
        assert!(committed == tables(), "docs/reference/scoring.md is stale; run this test with DOCENT_UPDATE_DOCS=1");
    }
}
