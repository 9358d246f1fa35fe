//! The history cache, with which a later job reads only the users that changed.
use crate::{
    fixture::{TestDataset, TrainingFixture, plan, random_assignment},
    hashes, with_evaluation,
};
use std::sync::{Arc, atomic::Ordering};

/// Runs jobs before and after `change`. Checks that the later jobs match a cold run, and that the number of virtual
/// workers that they scan in full is in `full_scans`.
async fn check_jobs_after(change: impl Fn(&mut TestDataset), full_scans: std::ops::RangeInclusive<usize>) {
    let mut data = TestDataset::planted(2_000, 120);
    Arc::make_mut(&mut data).users[5].positives.push(("liked by one".into(), 1.0, 50));
    let cluster = TrainingFixture::healthy(2, &data);
    cluster.run(plan(random_assignment(2, 0))).await.unwrap();
    assert_eq!(cluster.states.full_scans.load(Ordering::Relaxed), 64);
    change(Arc::make_mut(&mut data));
    cluster.states.push(&data);
    for job in [6, 7] {
        // The second job follows one that had a holdout.
        let mut plan = with_evaluation(plan(random_assignment(2, 0)), true);
        plan.job = job;
        let cached = cluster.run(plan.clone()).await.unwrap();
        let cold = TrainingFixture::healthy(2, &data).run(plan).await.unwrap();
        assert_eq!((hashes(&cached), &cached.reports, cached.counts), (hashes(&cold), &cold.reports, cold.counts));
    }
    let full_scan_count = cluster.states.full_scans.load(Ordering::Relaxed) - 64;
    assert!(full_scans.contains(&full_scan_count), "{full_scan_count} virtual workers were scanned in full");
}

#[tokio::test]
async fn only_changed_users_are_read_again() {
    let change = |data: &mut TestDataset| {
        let new = TestDataset::planted(2_001, 120).users[2_000].clone();
        data.users.push(new);
        // This is the only user who likes one of the items.
        data.users.remove(5);
        data.users[8].positives.push(("new".into(), 2.0, 50));
        data.users[9].positives.pop();
    };
    check_jobs_after(change, 0..=0).await;
}

#[tokio::test]
async fn all_users_are_read_if_many_changed() {
    check_jobs_after(|data| data.users.iter_mut().for_each(|user| user.positives[0].1 += 1.0), 64..=64).await;
}

#[tokio::test]
async fn all_users_are_read_after_a_schema_change() {
    let cluster = TrainingFixture::healthy(2, &TestDataset::planted(200, 120));
    for (schema, full_scans) in [(1, 64), (1, 64), (2, 128), (2, 128)] {
        cluster.states.schema.store(schema, Ordering::Relaxed);
        cluster.run(plan(random_assignment(2, 0))).await.unwrap();
        assert_eq!(cluster.states.full_scans.load(Ordering::Relaxed), full_scans);
    }
}
