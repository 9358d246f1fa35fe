//! Digests of this node's replicas: taken when asked for, and compared by themselves once in a while.

use crate::local_replica::{LocalReplica, LocalReplicas};
use docent_gateway::Gateway;
use docent_proto::internal::shard::StateDigest;
use docent_runtime::{BlockingExecutor, Clock, Deadline, Supervisor};
use docent_types::{Error, ErrorKind, Result, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Timeout for comparing the replicas of one shard.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between checks for shards that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Takes digests, one at a time: each reads all of a shard.
#[derive(Clone, Debug)]
pub struct Digester {
    permit: Arc<Semaphore>,
    threads: BlockingExecutor,
}

impl Digester {
    /// Reads on these threads.
    pub fn new(threads: BlockingExecutor) -> Digester {
        Digester { permit: Arc::new(Semaphore::new(1)), threads }
    }

    /// The digest of a replica's state at the `Digest` command of log index `index`, once it is applied here.
    ///
    /// # Errors
    /// `NotFound` where this replica got past the index by a snapshot or a restart; `DeadlineExceeded`; the store's.
    pub async fn compute(&self, hosted: &LocalReplica, index: u64, deadline: Deadline) -> Result<StateDigest> {
        let shard = hosted.shard_id;
        deadline.run_with_timeout("reaching the log index of a digest", hosted.wait_until_applied(index)).await?;
        let turn = async { self.permit.clone().acquire_owned().await.map_err(|_| shard_closing_error(shard)) };
        let turn = deadline.run_with_timeout("the digests before this one", turn).await?;
        let store = hosted.store.clone();
        let work = self.threads.run_blocking(move || {
            let _turn = turn;
            store.digests().get_or_compute(index, &|| deadline.has_passed())
        });
        match work.await.map_err(|_| shard_closing_error(shard))?.map_err(Error::from)? {
            Some(digest) => {
                Ok(StateDigest { records: digest.record_count, content: digest.content, state: digest.state })
            }
            None if deadline.has_passed() => {
                Err(Error::new(ErrorKind::DeadlineExceeded, format!("reading all of shard {shard} took too long")))
            }
            None => Err(Error::new(
                ErrorKind::NotFound,
                format!("this replica of shard {shard} passed index {index} by a snapshot or a restart; verify again"),
            )),
        }
    }
}

fn shard_closing_error(shard: ShardId) -> Error {
    Error::new(ErrorKind::Unavailable, format!("shard {shard} is closing on this node"))
}

/// The comparison schedule of the shards that this node leads. First runs are staggered by shard number, so that a
/// freshly started cluster does not read all shards at once.
#[derive(Debug, Default)]
struct VerifySchedule {
    due_at: BTreeMap<ShardId, Duration>,
}

impl VerifySchedule {
    fn is_due(&mut self, shard: ShardId, now: Duration, every: Duration) -> bool {
        let at = *self.due_at.entry(shard).or_insert_with(|| now + every.mul_f64(stagger_fraction(shard)));
        let is_due = at <= now;
        if is_due {
            self.due_at.insert(shard, now + every);
        }
        is_due
    }
}

/// A share of the interval, 0 to 1: golden-ratio steps spread any few numbers evenly.
fn stagger_fraction(shard: ShardId) -> f64 {
    (shard.group() as f64 * 0.618_033_988_749_894_9).fract()
}

/// Compares the replicas of every shard that this node leads, once in `every`. The gateway logs and counts what disagrees.
pub async fn verify_periodically(
    shards: Arc<LocalReplicas>,
    gateway: Gateway,
    every: Duration,
    clock: Arc<dyn Clock>,
    supervisor: Supervisor,
) -> Result<()> {
    let mut rhythm = VerifySchedule::default();
    while !supervisor.is_cancelled() {
        for hosted in shards.all() {
            if !hosted.group.status().is_leader() {
                rhythm.due_at.remove(&hosted.shard_id);
            } else if rhythm.is_due(hosted.shard_id, clock.monotonic(), every)
                && let Err(error) = gateway.verify_shard(hosted.shard_id, Deadline::after(VERIFY_TIMEOUT)).await
            {
                tracing::debug!(shard = %hosted.shard_id, %error, "the replicas were not compared; at the next interval");
            }
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {} // between looks at the clock
            () = supervisor.cancelled() => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[test]
    fn shards_are_spread_over_the_interval_and_each_has_its_turn_once() {
        let every = Duration::from_secs(3_600);
        let shard = |keyspace, index| ShardId { keyspace, index };
        let shards: Vec<ShardId> = (0..8)
            .map(|index| shard(Keyspace::Users, index))
            .chain((0..4).map(|index| shard(Keyspace::Items, index)))
            .collect();
        let mut rhythm = VerifySchedule::default();
        let mut turns: Vec<u64> = Vec::new();
        for second in 0..7_200 {
            let now = Duration::from_secs(second);
            shards.iter().filter(|shard| rhythm.is_due(**shard, now, every)).for_each(|_| turns.push(second));
        }
        assert_eq!(turns.len(), 24, "{turns:?}");
        turns.truncate(12);
        let gaps: Vec<u64> = turns.windows(2).map(|pair| pair[1] - pair[0]).collect();
        assert!(gaps.iter().all(|gap| *gap < 1_500), "{turns:?}");
    }
}
