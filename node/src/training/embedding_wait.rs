//! Lets a job wait until the items have the embeddings of its text encoder, before it takes its snapshot.

use docent_gateway::Gateway;
use docent_gateway::data::text_encoders::fetch_progress;
use docent_runtime::Deadline;
use docent_types::text_encoder::EncoderId;
use docent_types::{Error, ErrorKind, Result, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which a shard may report an error. It spans an election, and a second attempt to load the encoder.
const ERROR_TIMEOUT: Duration = Duration::from_secs(20);
/// Each round waits for the items that were written during the one before. Without a limit, a catalog that never
/// stops changing would never be trained. What arrives during the last round counts by its words.
const MAX_ROUNDS: usize = 4;

/// Calls `on_waiting` with the number of items that are left, whenever that changes.
///
/// # Errors
/// Fails if a shard cannot go on for some time.
pub(super) async fn wait_for_embeddings(
    gateway: &Gateway,
    encoder: EncoderId,
    mut on_waiting: impl FnMut(u64),
) -> Result<()> {
    let mut reported_count = 0;
    for _ in 0..MAX_ROUNDS {
        // The log index up to which this round needs each shard's items.
        let mut targets: BTreeMap<ShardId, u64> = BTreeMap::new();
        let mut error_deadline = Deadline::after(ERROR_TIMEOUT);
        loop {
            let mut shards = fetch_progress(gateway, encoder).await;
            if shards.iter().all(|shard| shard.is_complete()) {
                return Ok(());
            }
            let waiting_count = shards.iter().map(|shard| shard.waiting_items).sum();
            if waiting_count != std::mem::replace(&mut reported_count, waiting_count) {
                on_waiting(waiting_count);
            }
            for shard in &shards {
                let target = targets.entry(shard.shard).or_insert(u64::MAX);
                *target = shard.change_index.min(*target);
            }
            shards.retain(|shard| !shard.has_reached(targets[&shard.shard]));
            if shards.is_empty() {
                break;
            }

            match shards.into_iter().find_map(|shard| shard.error) {
                Some(error) if error_deadline.has_passed() => {
                    let message = format!(
                        "the items' texts are not being encoded: {error}. See `docent status`, or train without them \
                         after `docent encoder remove`"
                    );
                    return Err(Error::new(ErrorKind::Unavailable, message));
                }
                Some(_) => {}
                None => error_deadline = Deadline::after(ERROR_TIMEOUT),
            }
            tokio::time::sleep(POLL_INTERVAL).await; // The leaders are on other nodes, and only respond when asked.
        }
    }
    Ok(())
}
