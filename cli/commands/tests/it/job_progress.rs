//! The unit tests of `src/job_progress.rs`.

use docent_commands::job_progress::{describe_activity, describe_share};
use docent_proto::v1;

fn describe(step: u32, phase: &str, activity: &str) -> String {
    let progress = v1::JobProgress {
        step,
        phase: phase.into(),
        activity: activity.into(),
        epoch: 3,
        epochs: 8,
        ..Default::default()
    };
    describe_activity(&progress)
}

#[test]
fn the_share_is_followed_by_an_estimate_once_there_is_one() {
    for (share, remaining_seconds, expected) in [
        (0.0, None, "job 0 % done"),
        (0.219, Some(170.0), "job 21 % done, about 3 min left"),
        (0.999, Some(0.2), "job 99 % done, about 1 s left"),
    ] {
        assert_eq!(describe_share(&v1::JobProgress { share, remaining_seconds, ..Default::default() }), expected);
    }
}

#[test]
fn only_steps_with_epochs_show_a_percentage() {
    assert_eq!(describe(1, "load", "loading interactions"), "loading interactions");
    assert_eq!(describe(2, "count_pairs", "counting item pairs"), "counting item pairs, 38 %");
    assert_eq!(describe(3, "load", "training embeddings"), "training embeddings");
    assert_eq!(describe(4, "fit_ranker", "training the ranker"), "training the ranker");
}
