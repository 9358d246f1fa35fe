//! A shard's state out, for a backup, and what a shard is while one goes in.

use crate::machine::applied_index;
use crate::shards::Hosted;
use docent_proto::internal::shard::{ExportPage, Standing, StateDigest, StateEnd};
use docent_rpc::caller::Chunks;
use docent_runtime::Deadline;
use docent_shard::digest::Digester;
use docent_shard::restore;
use docent_shard::view::View;
use docent_store::ShardView;
use docent_types::{Error, Result, ShardId, codec};
use futures::StreamExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Payload of one page: with its frame it fits the 1 MiB of a chunk.
const PAGE_BYTES: usize = (1 << 20) - 64;

/// Retry delay suggested to clients during a restore.
const RETRY_AFTER_MS: u32 = 1_000;

/// The error for a write to a shard under restore. The write went through the log, so no other replica would answer
/// differently.
pub fn restoring(shard: ShardId) -> Error {
    let message = format!("shard {shard} is being restored from a backup and answers when all of it is in");
    Error::unavailable_for(message, RETRY_AFTER_MS)
}

/// Refuses to read a shard of which a part is missing.
pub fn check_whole(hosted: &Hosted) -> Result<()> {
    if hosted.is_alive.load(Ordering::Relaxed) {
        return Ok(());
    }
    let view = hosted.store.view().map_err(Error::from)?;
    match restore::standing(&view, hosted.id.keyspace)? {
        // Another replica may be further.
        restore::Standing::Restoring(..) => return Err(Error { retry_after_ms: None, ..restoring(hosted.id) }),
        restore::Standing::Empty => {}
        restore::Standing::Restored(_) | restore::Standing::Live => hosted.is_alive.store(true, Ordering::Relaxed),
    }
    Ok(())
}

/// The offset from this shard's log indexes to the stamps of its records.
pub fn stamp_base(view: &dyn View, shard: ShardId) -> Result<u64> {
    Ok(restore::lineage(view, shard.keyspace)?.map_or(0, |lineage| lineage.base))
}

/// Reads the shard's restore status on the leader.
pub async fn standing(hosted: &Hosted, deadline: Deadline) -> Result<Standing> {
    let read = |view: &dyn View| restore::standing(view, hosted.id.keyspace);
    let (standing, _) = hosted.read_leader(deadline, read).await?;
    Ok(match standing {
        restore::Standing::Empty => Standing::Empty,
        restore::Standing::Restoring(backup, next) => Standing::Restoring(backup, next),
        restore::Standing::Restored(backup) => Standing::Restored(backup),
        restore::Standing::Live => Standing::Live,
    })
}

/// The progress of streaming a shard's state.
enum At {
    After(Option<Vec<u8>>, Digester),
    Last(Digester),
    End,
}

/// The whole state of a shard, as `view` shows it.
pub fn state_pages(hosted: &Hosted, view: Arc<ShardView>) -> Result<Chunks> {
    let position = applied_index(view.applied().map_err(Error::from)?)?;
    let stamp = stamp_base(&*view, hosted.id)?.saturating_add(position);
    let pages = futures::stream::try_unfold(At::After(None, Digester::default()), move |at| {
        let view = view.clone();
        async move {
            let (page, next) = match at {
                At::After(after, mut digester) => {
                    let mut visit = |key: &[u8], value: &[u8]| digester.add(key, value);
                    let page = restore::page(&*view, after.as_deref(), PAGE_BYTES, &mut visit)?;
                    let next = match page.last_key {
                        Some(last) => At::After(Some(last), digester),
                        None => At::Last(digester),
                    };
                    (ExportPage::State(page.records), next)
                }
                At::Last(digester) => {
                    let docent_shard::Digest { records, content, state } = digester.finish();
                    let end = StateEnd { position, stamp, digest: StateDigest { records, content, state } };
                    (ExportPage::StateEnd(end), At::End)
                }
                At::End => return Ok::<_, Error>(None),
            };
            Ok(Some((codec::encode(&page), next)))
        }
    });
    Ok(pages.boxed())
}
