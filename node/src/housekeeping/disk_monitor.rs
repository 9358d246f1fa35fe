//! Disk monitoring: transfers leadership while space is low, stops the node when its store fails, and advises the
//! operator when startup cannot continue.

use crate::housekeeping::disk_forecast::DiskForecast;
use crate::membership::identity::NodeIdentity;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas};
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_runtime::disk::{DiskReserve, DiskSpace, DiskSpaceLevel};
use docent_runtime::{BlockingExecutor, Clock, Platform, RecentAlerts, StorageEngineKind};
use docent_store::StateStore;
use docent_types::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of free space. The data written in one interval must be far smaller than the reserve.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one leadership transfer, after which it is retried.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The store's size is measured every five seconds.
const POLLS_PER_SIZE_MEASUREMENT: u64 = 25;
/// Expired pinned states are released once a minute.
const POLLS_PER_PIN_CLEANUP: u64 = 300;
/// The store's flushed memtables and obsolete files are released every 15 seconds.
const POLLS_PER_RECLAIM: u64 = 75;
const MIB: u64 = 1 << 20;
/// Substrings by which an error from the meta store is recognized as corruption. The first substring omits its initial
/// letter, whose case varies.
const CORRUPTION_KEYWORDS: [&str; 6] = ["orrupt", "checksum", "crc", "Unsupported", "end of file", "fill whole buffer"];

/// Watches the disk for the life of a node.
pub(crate) struct DiskMonitor {
    pub(crate) dir: PathBuf,
    pub(crate) reserve: DiskReserve,
    pub(crate) store: StateStore,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) recent_alerts: RecentAlerts,
    pub(crate) clock: Arc<dyn Clock>,
}

impl DiskMonitor {
    /// Polls the disk until the node stops. Returns an error, which stops the node, if the state store has failed.
    pub(crate) async fn run(self) -> Result<()> {
        let mut previous_level = DiskSpaceLevel::Enough;
        let mut forecast = DiskForecast::default();
        for poll_number in 1u64.. {
            if poll_number.is_multiple_of(POLLS_PER_PIN_CLEANUP) {
                for replica in self.replicas.all() {
                    replica.store.digests().expire_pins();
                }
            }
            if poll_number.is_multiple_of(POLLS_PER_RECLAIM)
                && let Err(error) = self.reclaim_space().await
            {
                tracing::warn!(dir = %self.dir.display(), %error, "cannot reclaim the store's unused space");
            }
            if let Some(reason) = self.store.failure() {
                let message = format!("{reason}; start the node again: it rebuilds its state automatically");
                return Err(Error::new(ErrorKind::Corrupt, message));
            }

            match self.poll_disk(poll_number.is_multiple_of(POLLS_PER_SIZE_MEASUREMENT)).await {
                Ok(space) => {
                    forecast.record(self.clock.now_ms(), space.free_bytes.saturating_sub(self.reserve.bytes()));
                    self.recent_alerts.set_days_until_disk_full(forecast.days_until_full());
                    self.report_free_space(&mut previous_level, space);
                }
                Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "cannot read the free disk space"),
            }
            if self.reserve.space_level() <= DiskSpaceLevel::Low {
                self.recent_alerts.record_limit_reached("disk_reserve_bytes");
                futures::future::join_all(self.replicas.all().into_iter().map(transfer_leadership)).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Deletes the store's obsolete files and flushes its memtables early. Does nothing if the disk is full, where the
    /// writes for it could fail the store.
    async fn reclaim_space(&self) -> std::io::Result<()> {
        if self.reserve.space_level() <= DiskSpaceLevel::Low {
            return Ok(());
        }
        let store = self.store.clone();
        self.threads.run_blocking(move || store.reclaim_space()).await?.map_err(std::io::Error::other)
    }

    /// Measures the free space on a blocking thread, because a network file system may hang.
    async fn poll_disk(&self, should_measure_store: bool) -> std::io::Result<DiskSpace> {
        let reserve = self.reserve.clone();
        let store = self.store.clone();
        self.threads
            .run_blocking(move || {
                if should_measure_store {
                    store.report_metrics();
                }
                reserve.poll()
            })
            .await?
    }

    /// Updates the disk metrics, and logs a line when the level of free space changes.
    fn report_free_space(&self, previous_level: &mut DiskSpaceLevel, space: DiskSpace) {
        let level = self.reserve.space_level();
        metrics::gauge!("docent_disk_free_bytes").set(space.free_bytes as f64);
        metrics::gauge!("docent_disk_size_bytes").set(space.total_bytes as f64);
        metrics::gauge!("docent_disk_reserve_bytes").set(self.reserve.bytes() as f64);
        metrics::gauge!("docent_disk_is_full").set(f64::from(u8::from(level <= DiskSpaceLevel::Low)));
        if level == *previous_level {
            return;
        }
        *previous_level = level;

        let dir = self.dir.display();
        let free_mib = space.free_bytes / MIB;
        if level == DiskSpaceLevel::Enough {
            tracing::info!(%dir, free_mib, "the disk has free space again: this node accepts writes");
        } else {
            tracing::error!(
                    %dir,
                    free_mib,
                    reserve_mib = self.reserve.bytes() / MIB,
                    "the disk is full: this node rejects writes but serves reads; free up space and it resumes"
            );
        }
    }
}

/// Transfers the leadership of a shard, if this replica has it, to a replica with free disk space.
async fn transfer_leadership(replica: Arc<LocalReplica>) {
    let shard = replica.shard_id;
    let Some(successor) = replica.group.choose_successor() else { return };
    match replica.group.transfer_leadership(successor, LEADERSHIP_TRANSFER_TIMEOUT).await {
        Ok(()) => tracing::info!(%shard, successor, "transferred leadership because the disk is full"),
        Err(error) => tracing::debug!(%shard, %error, "could not transfer leadership; retrying"),
    }
}

/// Returns the operator's instructions for a data directory that has lost state that cannot be rebuilt.
fn rejoin_instructions(dir: &Path) -> String {
    let dir = dir.display();
    format!(
        "this node cannot rejoin under its old id: empty {dir}, remove the node with `docent nodes remove`, and \
         join it as a new node with a token from `docent token create`; its data is on the other replicas"
    )
}

/// Opens the node's local meta store.
///
/// # Errors
/// Returns `Corrupt`, with instructions for the operator, if the store's files are corrupt, and `Internal` for other
/// failures.
pub(crate) fn open_meta_store(dir: &Path, platform: &Platform) -> Result<LocalMetaStore> {
    let path = dir.join("meta");
    // sled reports some kinds of corruption by panicking.
    let opened = match platform.engine {
        StorageEngineKind::Embedded => std::panic::catch_unwind(|| LocalMetaStore::open(&path)),
        StorageEngineKind::InMemory => Ok(LocalMetaStore::open_in_memory(platform.disk.clone(), &path)),
    };
    match opened {
        Ok(Ok(meta_store)) => Ok(meta_store),
        Ok(Err(error)) => {
            let message = error.to_string();
            if CORRUPTION_KEYWORDS.iter().any(|keyword| message.contains(keyword)) {
                Err(corrupt_meta_store_error(dir, &path, &message))
            } else {
                Err(Error::new(ErrorKind::Internal, message))
            }
        }
        Err(panic) => {
            let panic_message = panic.downcast_ref::<String>().map_or("", String::as_str);
            // An operating system error other than EIO, such as too many open files, says nothing about the files.
            let is_environment_error = panic_message.contains("Os {") && !panic_message.contains("code: 5,");
            if is_environment_error {
                let message = format!("cannot open the meta store in {}: {panic_message}", path.display());
                Err(Error::new(ErrorKind::Internal, message))
            } else {
                Err(corrupt_meta_store_error(dir, &path, "it cannot be read"))
            }
        }
    }
}

fn corrupt_meta_store_error(data_dir: &Path, path: &Path, reason: &str) -> Error {
    let message =
        format!("the meta store in {} is corrupt ({reason}); {}", path.display(), rejoin_instructions(data_dir));
    Error::new(ErrorKind::Corrupt, message)
}

/// Fails if the data directory has Raft logs but no node id. The meta store was then lost, and joining as a new node
/// would ignore the votes and acknowledgements that the old one gave.
pub(crate) fn check_identity(dir: &Path, identity: &NodeIdentity, journal: &Journal) -> Result<()> {
    if identity.record.member.is_some() || journal.group_ids().is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} contains Raft logs, but its meta store has no node id; {}",
        dir.display(),
        rejoin_instructions(dir)
    );
    Err(Error::new(ErrorKind::Corrupt, message))
}
