//! Computes digests of this node's replicas on request, and periodically compares the replicas of the shards that it
//! leads.

use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_gateway::Gateway;
use docent_gateway::data::verify::ShardVerifier;
use docent_proto::internal::shard::StateDigest;
use docent_runtime::{BlockingExecutor, Clock, Deadline, RecentAlerts, Supervisor};
use docent_types::{Error, ErrorKind, Result, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// What the status calls this task if it keeps failing.
const TASK_NAME: &str = "comparing the replicas";
/// Timeout for comparing the replicas of one shard.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(300);
/// A comparison is followed by a pause of this many times its duration, so those of one leader take 2 % of the time.
const PAUSE_FACTOR: u32 = 49;
/// The number of checks for shards that are due in one interval, unless they would be less than a second apart.
const POLLS_PER_INTERVAL: u32 = 1_000;

/// Computes digests one at a time, because each reads a whole shard.
#[derive(Clone, Debug)]
pub struct Digester {
    permit: Arc<Semaphore>,
    threads: BlockingExecutor,
}

impl Digester {
    /// Creates a digester that reads on `threads`.
    pub fn new(threads: BlockingExecutor) -> Digester {
        Digester { permit: Arc::new(Semaphore::new(1)), threads }
    }

    /// Waits until the replica has applied the `Digest` command at `log_index`, and returns the digest of its state at
    /// that entry.
    ///
    /// # Errors
    /// Returns `NotFound` if the replica skipped the entry by installing a snapshot or by restarting, and
    /// `DeadlineExceeded` on a timeout. Also fails if the store cannot be read.
    pub async fn compute(&self, replica: &LocalReplica, log_index: u64, deadline: Deadline) -> Result<StateDigest> {
        let shard = replica.shard_id;
        deadline.run_with_timeout("reaching the log index of a digest", replica.wait_until_applied(log_index)).await?;
        let acquire = async { self.permit.clone().acquire_owned().await.map_err(|_| shard_closing_error(shard)) };
        let permit = deadline.run_with_timeout("waiting for earlier digests", acquire).await?;

        let store = replica.store.clone();
        let computation = self.threads.run_blocking(move || {
            let _permit = permit;
            store.digests().get_or_compute(log_index, &|| deadline.has_passed())
        });
        match computation.await.map_err(|_| shard_closing_error(shard))?.map_err(Error::from)? {
            Some(digest) => {
                Ok(StateDigest { records: digest.record_count, content: digest.content, state: digest.state })
            }
            None if deadline.has_passed() => {
                Err(Error::new(ErrorKind::DeadlineExceeded, format!("computing the digest of shard {shard} timed out")))
            }
            None => {
                let message = format!(
                    "this replica of shard {shard} skipped index {log_index} after a snapshot or restart; verify again"
                );
                Err(Error::new(ErrorKind::NotFound, message))
            }
        }
    }
}

fn shard_closing_error(shard: ShardId) -> Error {
    Error::new(ErrorKind::Unavailable, format!("shard {shard} is closing on this node"))
}

/// The comparison schedule of the shards that this node leads. First runs are staggered by shard number, so that a
/// freshly started cluster does not read all shards at once.
#[derive(Debug, Default)]
pub struct VerifySchedule {
    due_at: BTreeMap<ShardId, Duration>,
}

impl VerifySchedule {
    /// Returns true if the shard is due for a comparison, and schedules the next one if so.
    pub fn is_due(&mut self, shard: ShardId, now: Duration, interval: Duration) -> bool {
        let due_at = *self.due_at.entry(shard).or_insert_with(|| now + interval.mul_f64(stagger_fraction(shard)));
        let is_due = due_at <= now;
        if is_due {
            self.due_at.insert(shard, now + interval);
        }
        is_due
    }
}

/// Returns the fraction of the interval, from 0 to 1, by which a shard's first run is delayed. Multiples of the golden
/// ratio are spread evenly for any number of shards.
fn stagger_fraction(shard: ShardId) -> f64 {
    (shard.group() as f64 * 0.618_033_988_749_894_9).fract()
}

/// Compares the replicas of every shard that this node leads once per `interval`, or less often if they are too large
/// for that. The gateway logs and counts divergences.
pub async fn verify_periodically(
    replicas: Arc<LocalReplicas>,
    gateway: Gateway,
    interval: Duration,
    recent_alerts: RecentAlerts,
    clock: Arc<dyn Clock>,
    supervisor: Supervisor,
) -> Result<()> {
    let poll_interval = (interval / POLLS_PER_INTERVAL).max(Duration::from_secs(1));
    let mut schedule = VerifySchedule::default();
    while !supervisor.is_cancelled() {
        let mut leaders = replicas.owning_slots();
        leaders.retain(|replica| replica.group.is_leader());
        // A replica that was held during the pauses would keep its files from being deleted.
        let shards: Vec<ShardId> = leaders.into_iter().map(|replica| replica.shard_id).collect();
        schedule.due_at.retain(|shard, _| shards.binary_search(shard).is_ok());
        for shard in shards {
            let started_at = clock.monotonic();
            if !schedule.is_due(shard, started_at, interval) {
                continue;
            }
            if let Ok(gateway) = gateway.in_collection(shard.collection) {
                match ensure_replicas_agree(&gateway, shard).await {
                    Ok(()) => recent_alerts.record_maintenance_success(TASK_NAME, shard),
                    Err(error) => {
                        tracing::debug!(%shard, %error, "could not confirm that the shard's replicas agree");
                        recent_alerts.record_maintenance_failure(TASK_NAME, shard, &error.message);
                    }
                }
            }
            let pause = clock.monotonic().saturating_sub(started_at) * PAUSE_FACTOR;
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = supervisor.cancelled() => return Ok(()),
            }
        }
        tokio::select! {
            () = tokio::time::sleep(poll_interval) => {}
            () = supervisor.cancelled() => {}
        }
    }
    Ok(())
}

async fn ensure_replicas_agree(gateway: &Gateway, shard: ShardId) -> Result<()> {
    let verification = ShardVerifier::new(gateway).verify_shard(shard, Deadline::after(VERIFY_TIMEOUT)).await?;
    if verification.divergence().is_some() {
        return Err(Error::new(ErrorKind::Corrupt, "they hold different data; run `docent verify`"));
    }
    for (_, digest) in verification.replicas {
        digest?;
    }
    Ok(())
}
