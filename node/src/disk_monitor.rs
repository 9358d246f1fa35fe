//! Disk monitoring: transfers leadership while space is low, stops the node when its store fails, and advises the
//! operator when startup cannot continue.

use crate::identity::NodeIdentity;
use crate::local_replica::{LocalReplica, LocalReplicas};
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_raft::{GroupStatus, RaftMemberStatus};
use docent_runtime::disk::{DiskReserve, DiskSpace, DiskSpaceLevel};
use docent_runtime::{BlockingExecutor, Platform, RecentAlerts, StorageEngineKind};
use docent_store::StateStore;
use docent_types::{Error, ErrorKind, Result};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of free space. The data written in one interval must be far smaller than the reserve.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one leadership transfer, after which it is retried.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Looks between two counts of what the store takes: five seconds.
const POLLS_PER_SIZE_MEASUREMENT: u64 = 25;
/// Looks between two sweeps of pinned states, which hold back disk space: a minute.
const POLLS_PER_PIN_CLEANUP: u64 = 300;
const MIB: u64 = 1 << 20;

/// Watches the disk for the life of a node.
pub(crate) struct DiskMonitor {
    pub(crate) dir: PathBuf,
    pub(crate) reserve: DiskReserve,
    pub(crate) store: StateStore,
    pub(crate) shards: Arc<LocalReplicas>,
    pub(crate) threads: BlockingExecutor,
    pub(crate) recent_alerts: RecentAlerts,
}

impl DiskMonitor {
    /// Looks again and again. An error ends the node.
    pub(crate) async fn run(self) -> Result<()> {
        let mut last = DiskSpaceLevel::Enough;
        for looks in 1u64.. {
            if looks.is_multiple_of(POLLS_PER_PIN_CLEANUP) {
                self.shards.all().iter().for_each(|hosted| hosted.store.digests().expire_pins());
            }
            if let Some(reason) = self.store.failure() {
                return Err(Error::new(
                    ErrorKind::Corrupt,
                    format!("{reason}; start the node again: it rebuilds its state by itself"),
                ));
            }
            let (reserve, store) = (self.reserve.clone(), self.store.clone());
            let look = move || {
                if looks.is_multiple_of(POLLS_PER_SIZE_MEASUREMENT) {
                    store.report_metrics();
                }
                reserve.poll()
            };
            // A network file system may hang.
            let looked = self.threads.run_blocking(look).await;
            match looked.and_then(|space| space) {
                Ok(space) => self.report_free_space(&mut last, space),
                Err(error) => {
                    tracing::warn!(dir = %self.dir.display(), %error, "cannot see how much room the disk has")
                }
            }
            if self.reserve.space_level() <= DiskSpaceLevel::Low {
                self.recent_alerts.record_limit_reached("disk_reserve_bytes");
                futures::future::join_all(self.shards.all().into_iter().map(transfer_leadership)).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await; // between looks
        }
        Ok(())
    }

    fn report_free_space(&self, last: &mut DiskSpaceLevel, space: DiskSpace) {
        let room = self.reserve.space_level();
        metrics::gauge!("docent_disk_free_bytes").set(space.free_bytes as f64);
        metrics::gauge!("docent_disk_is_full").set(f64::from(u8::from(room <= DiskSpaceLevel::Low)));
        let (free, reserve) = (space.free_bytes / MIB, self.reserve.bytes() / MIB);
        let dir = self.dir.display();
        if room != *last {
            match room {
                DiskSpaceLevel::Enough => {
                    tracing::info!(%dir, free_mib = free, "the disk has room again: this node takes writes")
                }
                _ => tracing::error!(
                    %dir,
                    free_mib = free,
                    reserve_mib = reserve,
                    "the disk is full: this node takes no writes and goes on reading; free space, it goes on by itself"
                ),
            }
        }
        *last = room;
    }
}

/// Gives the leadership of a shard to the voter that has most of its log and room for more.
async fn transfer_leadership(hosted: Arc<LocalReplica>) {
    let status = hosted.group.status();
    let Some(to) = choose_successor(&status, |replica| hosted.group.has_free_space(replica)) else { return };
    match hosted.group.transfer_leadership(to, LEADERSHIP_TRANSFER_TIMEOUT).await {
        Ok(()) => tracing::info!(shard = %hosted.shard_id, to, "gave the leadership away: the disk is full"),
        Err(error) => tracing::debug!(shard = %hosted.shard_id, %error, "the leadership was not given away yet"),
    }
}

fn choose_successor(status: &GroupStatus, has_room: impl Fn(u64) -> bool) -> Option<u64> {
    if !status.is_leader() {
        return None;
    }
    let id = |member: &RaftMemberStatus| member.member.replica;
    let others = status.members.iter().filter(|member| member.is_voter && id(member) != status.replica);
    let able = others.map(id).filter(|replica| has_room(*replica));
    able.max_by_key(|replica| status.matched_indexes.get(replica).copied().flatten())
}

/// Operator instructions for a data directory that has lost state that cannot be rebuilt.
fn rejoin_instructions(dir: &Path) -> String {
    let dir = dir.display();
    format!(
        "this node cannot be what it was: empty {dir}, `docent nodes remove` it, and let it join as a new node with a new token \
         (`docent token create`); what it held is on the other replicas"
    )
}

/// Opens the node's metadata.
pub(crate) fn open_meta_store(dir: &Path, platform: &Platform) -> Result<LocalMetaStore> {
    let path = dir.join("meta");
    // sled's own checks of its files are assertions in places.
    let opened = match platform.engine {
        StorageEngineKind::Embedded => std::panic::catch_unwind(|| LocalMetaStore::open(&path)),
        StorageEngineKind::InMemory => Ok(LocalMetaStore::open_in_memory(platform.disk.clone(), &path)),
    };
    let damaged = |what: &str| {
        Error::new(
            ErrorKind::Corrupt,
            format!("the metadata in {} is damaged ({what}); {}", path.display(), rejoin_instructions(dir)),
        )
    };
    match opened {
        Ok(Ok(meta)) => Ok(meta),
        Ok(Err(error)) => {
            let text = error.to_string();
            let is_damage = ["orrupt", "checksum", "crc", "Unsupported", "end of file", "fill whole buffer"]
                .iter()
                .any(|sign| text.contains(sign));
            Err(if is_damage { damaged(&text) } else { Error::new(ErrorKind::Internal, text) })
        }
        Err(panic) => {
            let said = panic.downcast_ref::<String>().map_or("", String::as_str);
            match said.contains("Os {") && !said.contains("code: 5,") {
                // Too many open files, no memory, no permission: the files may be sound.
                true => Err(Error::new(
                    ErrorKind::Internal,
                    format!("cannot open the metadata in {}: {said}", path.display()),
                )),
                false => Err(damaged("it cannot be read")),
            }
        }
    }
}

/// A node without a name but with logs has lost its metadata: as a new node it would not know what it has promised.
pub(crate) fn check_identity(dir: &Path, identity: &NodeIdentity, journal: &Journal) -> Result<()> {
    if identity.record.member.is_some() || journal.group_ids().is_empty() {
        return Ok(());
    }
    let message = format!(
        "{} has logs of shards, but its metadata does not say whose; {}",
        dir.display(),
        rejoin_instructions(dir)
    );
    Err(Error::new(ErrorKind::Corrupt, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_raft::{RaftMember, RaftRole};

    fn status(role: RaftRole) -> GroupStatus {
        let member = |replica| RaftMemberStatus {
            member: RaftMember { replica, node: replica, addr: String::new() },
            is_voter: replica < 4,
        };
        let matched = [(2, Some(9)), (3, Some(8)), (4, Some(10))].into_iter().collect();
        GroupStatus {
            replica: 1,
            role,
            members: (1..=4).map(member).collect(),
            matched_indexes: matched,
            ..GroupStatus::default()
        }
    }

    #[test]
    fn a_leadership_goes_to_the_voter_with_room_that_has_most_of_the_log() {
        assert_eq!(choose_successor(&status(RaftRole::Leader), |_| true), Some(2));
        assert_eq!(choose_successor(&status(RaftRole::Leader), |replica| replica != 2), Some(3));
        assert_eq!(choose_successor(&status(RaftRole::Leader), |_| false), None);
        assert_eq!(choose_successor(&status(RaftRole::Follower), |_| true), None);
    }
}
