//! Tests the schedule on which replicas are compared.

use docent_node::replicas::digest::VerifySchedule;
use docent_types::{Keyspace, ShardId};
use std::time::Duration;

#[test]
fn each_shard_runs_once_per_interval_and_runs_are_staggered() {
    let interval = Duration::from_secs(3_600);
    let shard = |keyspace, index| ShardId::in_default_collection(keyspace, index);
    let shards: Vec<ShardId> = (0..8)
        .map(|index| shard(Keyspace::Users, index))
        .chain((0..4).map(|index| shard(Keyspace::Items, index)))
        .collect();
    let mut schedule = VerifySchedule::default();
    let mut run_times: Vec<u64> = Vec::new();
    for second in 0..7_200 {
        let now = Duration::from_secs(second);
        for shard in &shards {
            if schedule.is_due(*shard, now, interval) {
                run_times.push(second);
            }
        }
    }
    assert_eq!(run_times.len(), 24, "{run_times:?}");
    run_times.truncate(12);
    let gaps: Vec<u64> = run_times.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps.iter().all(|gap| *gap < 1_500), "{run_times:?}");
}
