//! Streams the encrypted list of all erasures and opt-outs (decision 0068).

use crate::data::export::{ExportReadPoint, ShardExporter};
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ExportKind, ExportPage, RestoreStatus, ShardRequest, ShardResponse};
use docent_runtime::entropy;
use docent_security::backup_key::{BackupKey, PageContext};
use docent_security::erasure_list::{ErasureListHeader, ErasureListPart, ErasureListSummary, hash_page};
use docent_types::backup::{ErasureListEntry, UNFINISHED_RESTORE_FIELD};
use docent_types::user::Consent;
use docent_types::{Error, ErrorKind, Keyspace, Result, SLOTS, codec};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};

/// A page is sealed once its entries have this many bytes. Shards send at most 1 MiB at a time.
const PAGE_BYTES: usize = 256 << 10;

/// Packs the entries that the shards send into sealed pages, and sums them up.
struct ErasureListBuilder {
    key: BackupKey,
    shard_pages: BoxStream<'static, Result<ExportPage>>,
    /// Whether `shard_pages` has ended.
    has_read_all: bool,
    summary: ErasureListSummary,
    pages_hasher: blake3::Hasher,
    entries_hasher: blake3::Hasher,
    /// The number of slots whose shards have sent all their entries.
    complete_slots: u32,
}

impl ErasureListBuilder {
    /// Returns the next sealed page, or `None` after the last.
    async fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES && !self.has_read_all {
            match self.shard_pages.try_next().await? {
                Some(ExportPage::ErasureList(more)) => {
                    bytes += more.iter().map(|entry| self.count_entry(entry)).sum::<usize>();
                    entries.extend(more);
                }
                Some(ExportPage::ErasureListEnd { slots, max_sequence }) => {
                    let slot_count = slots.end - slots.first;
                    let position = max_sequence.saturating_mul(slot_count.into());
                    self.complete_slots += u32::from(slot_count);
                    self.summary.log_position = self.summary.log_position.saturating_add(position);
                }
                Some(_) => return Err(Error::new(ErrorKind::Internal, "a shard sent a page of another export")),
                None => self.has_read_all = true,
            }
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let context = PageContext::ErasureList { list_id: self.summary.id, page: self.summary.pages };
        let page = self.key.seal(context, &codec::encode(&entries))?;
        hash_page(&mut self.pages_hasher, &page);
        self.summary.pages += 1;
        Ok(Some(page))
    }

    /// Adds an entry to the summary, and returns its encoded size.
    fn count_entry(&mut self, entry: &ErasureListEntry) -> usize {
        match entry {
            ErasureListEntry::Erasure { .. } | ErasureListEntry::ImportedErasure(_) => self.summary.erasures += 1,
            ErasureListEntry::OptOut { consent, .. } => {
                self.summary.opt_outs += u64::from(*consent != Consent::default())
            }
        }
        let encoded = codec::encode(entry);
        self.entries_hasher.update(&encoded);
        encoded.len()
    }

    fn finish(mut self) -> Result<ErasureListHeader> {
        if self.complete_slots != u32::from(SLOTS) {
            return Err(Error::new(ErrorKind::Unavailable, "a user shard did not send all its erasures; try again"));
        }
        let digest = self.entries_hasher.finalize();
        self.summary.entries_digest = u64::from_be_bytes(std::array::from_fn(|index| digest.as_bytes()[index]));
        self.summary.blake3 = self.pages_hasher.finalize().to_string();
        ErasureListHeader::new(&self.key, self.summary)
    }
}

/// Returns the next part of the list, with the builder unless the part is the last.
async fn next_part(
    builder: Option<ErasureListBuilder>,
) -> Result<Option<(ErasureListPart, Option<ErasureListBuilder>)>> {
    let Some(mut builder) = builder else { return Ok(None) };
    match builder.next_page().await? {
        Some(page) => Ok(Some((ErasureListPart::Page(page), Some(builder)))),
        None => Ok(Some((ErasureListPart::Header(builder.finish()?), None))),
    }
}

/// Builds the erasure list, for a client or for a purge.
#[derive(Clone, Copy)]
pub struct ErasureListExporter<'a> {
    gateway: &'a Gateway,
}

impl<'a> ErasureListExporter<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    async fn ensure_users_are_restored(self) -> Result<()> {
        let view = self.gateway.metadata_view()?;
        if !view.collection.is_restore_pending() {
            return Ok(());
        }
        for shard in view.shards(Keyspace::Users) {
            let request = ShardRequest::GetRestoreStatus { shard };
            let deadline = self.gateway.write_deadline();
            let response = self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await?;
            if !matches!(response, ShardResponse::RestoreStatus(RestoreStatus::Restored(_) | RestoreStatus::Live)) {
                let message = format!("shard {shard} is being restored, so its collection has no erasure list yet");
                return Err(Error::new(ErrorKind::Conflict, message).with_field_prefix(UNFINISHED_RESTORE_FIELD));
            }
        }
        Ok(())
    }

    /// Streams the erasure list, as of a new snapshot in which no merge or erasure is half done. Its header comes last.
    ///
    /// # Errors
    /// `Overloaded` if too many exports are running; `Unavailable` if a user shard has no leader; `Conflict` for
    /// [`UNFINISHED_RESTORE_FIELD`] if one is being restored. An error ends the stream.
    pub fn export_erasure_list(self) -> BoxFuture<'a, Result<BoxStream<'static, Result<ErasureListPart>>>> {
        Box::pin(async move {
            self.ensure_users_are_restored().await?;
            let created_ms = self.gateway.clock().now_ms();
            let operation = Operation::ExportErasureList;
            let shard_pages = ShardExporter::new(self.gateway).export_keyspace(
                operation,
                Keyspace::Users,
                ExportKind::ErasureList,
                ExportReadPoint::OwnSnapshot,
            );
            let shard_pages = shard_pages.await?;

            let metadata = self.gateway.metadata_view()?.cluster_metadata;
            let cluster = metadata.cluster.as_ref();
            let cluster = cluster.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the cluster has no shards yet"))?;
            let id = entropy::bytes().map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?;
            let summary = ErasureListSummary {
                id: u64::from_be_bytes(id),
                lineage: self.gateway.collection().lineage(cluster.id),
                data_key_fingerprint: self.gateway.data_key().fingerprint().to_string(),
                placement_key_fingerprint: placement_key_fingerprint(&cluster.placement_key),
                created_ms,
                log_position: 0,
                erasures: 0,
                opt_outs: 0,
                entries_digest: 0,
                pages: 0,
                blake3: String::new(),
            };
            let digest_key = self.gateway.data_key().derive_key("docent 2026-12 digests of erasure lists");
            let builder = ErasureListBuilder {
                key: self.gateway.backup_key(),
                shard_pages,
                has_read_all: false,
                summary,
                pages_hasher: blake3::Hasher::new(),
                entries_hasher: blake3::Hasher::new_keyed(&digest_key),
                complete_slots: 0,
            };
            Ok(futures::stream::try_unfold(Some(builder), next_part).boxed())
        })
    }
}

/// Returns a hexadecimal hash that shows whether two clusters have the same placement key, without revealing the key.
pub fn placement_key_fingerprint(placement_key: &[u8; 16]) -> String {
    blake3::Hash::from(blake3::derive_key("docent 2026-11 proof of a placement key", placement_key)).to_string()
}
