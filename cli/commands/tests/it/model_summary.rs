//! The unit tests of `src/model_summary.rs`.

use docent_commands::model_summary::format_summary;
use docent_proto::v1;

#[test]
fn the_summary_has_an_aligned_table_and_no_long_line() {
    let metrics = [("ndcg@20", 0.25), ("ndcg@20.low", 0.2), ("ndcg@20.high", 0.3), ("recall@10", 0.5)];
    let model = v1::Model {
        metrics: metrics.map(|(name, value)| (name.to_owned(), value)).into(),
        comparison: "popularity 0.1500, ".repeat(20),
        ..v1::Model::default()
    };
    let summary = format_summary(&v1::Job::default(), &model);
    let lines: Vec<&str> = summary.lines().collect();
    let table =
        ["  metric       value  95 % interval", "  ndcg@20     0.2500  0.2000 to 0.3000", "  recall@10   0.5000"];
    assert_eq!(lines[1..4], table);
    assert!(lines.iter().all(|line| line.len() <= 120), "{summary}");
    assert_eq!(summary.matches("popularity 0.1500").count(), 20);
}
