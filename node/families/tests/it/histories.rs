//! Jobs that come after another one read only the users that changed.
use crate::{
    fixture::{TestDataset, TrainingFixture, hosts, plan},
    hashes, measured,
};
use std::sync::{Arc, atomic::Ordering};

/// Jobs before and after some users changed, a few of them or too many to read one by one.
async fn after(change: impl Fn(&mut TestDataset), whole: std::ops::RangeInclusive<usize>) {
    let mut data = TestDataset::planted(2_000, 120);
    Arc::make_mut(&mut data).users[5].positives.push(("liked by one".into(), 1.0, 50));
    let cluster = TrainingFixture::healthy(2, &data);
    cluster.run(plan(hosts(2, 0))).await.unwrap();
    assert_eq!(cluster.states.whole.load(Ordering::Relaxed), 64);
    change(Arc::make_mut(&mut data));
    cluster.states.push(&data);
    for job in [6, 7] {
        // The second of them after one that held something out.
        let mut plan = measured(plan(hosts(2, 0)), true);
        plan.job = job;
        let (again, anew) =
            (cluster.run(plan.clone()).await.unwrap(), TrainingFixture::healthy(2, &data).run(plan).await.unwrap());
        assert_eq!((hashes(&again), &again.reports, again.counts), (hashes(&anew), &anew.reports, anew.counts));
    }
    let again = cluster.states.whole.load(Ordering::Relaxed) - 64;
    assert!(whole.contains(&again), "{again} virtual workers were read whole");
}

#[tokio::test]
async fn only_who_changed_is_read_again() {
    let change = |data: &mut TestDataset| {
        let new = TestDataset::planted(2_001, 120).users[2_000].clone();
        data.users.push(new);
        // The only one who likes an item.
        data.users.remove(5);
        data.users[8].positives.push(("new".into(), 2.0, 50));
        data.users[9].positives.pop();
    };
    after(change, 0..=0).await;
}

#[tokio::test]
async fn where_many_changed_everybody_is_read() {
    after(|data| data.users.iter_mut().for_each(|user| user.positives[0].1 += 1.0), 64..=64).await;
}

#[tokio::test]
async fn where_events_mean_something_else_everybody_is_read() {
    let cluster = TrainingFixture::healthy(2, &TestDataset::planted(200, 120));
    for (schema, whole) in [(1, 64), (1, 64), (2, 128), (2, 128)] {
        cluster.states.schema.store(schema, Ordering::Relaxed);
        cluster.run(plan(hosts(2, 0))).await.unwrap();
        assert_eq!(cluster.states.whole.load(Ordering::Relaxed), whole);
    }
}
