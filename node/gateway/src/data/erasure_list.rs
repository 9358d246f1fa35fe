//! Streams the encrypted list of all erasures, opt-outs, blocks and take-downs.

use crate::data::export::{ExportReadPoint, PageStream, ShardExporter};
use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_api::operations::Operation;
use docent_proto::internal::shard::{ExportKind, ExportPage, RestoreStatus, ShardRequest, ShardResponse};
use docent_runtime::{Deadline, entropy};
use docent_security::backup_key::{BackupKey, PageContext};
use docent_security::erasure_list::{
    ErasureListExtension, ErasureListHeader, ErasureListPart, ErasureListSummary, MAX_ACTIVE_COLLECTIONS, hash_page,
};
use docent_types::backup::{ErasureListEntry, UNFINISHED_RESTORE_FIELD};
use docent_types::metadata::ClusterMetadata;
use docent_types::upgrade::Feature;
use docent_types::user::Consent;
use docent_types::{ClusterId, Error, ErrorKind, Keyspace, Result, SLOTS, codec};
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Fuse};
use futures::{StreamExt, TryStreamExt};
use std::time::Duration;

/// A page is sealed once its entries have this many bytes. Shards send at most 1 MiB at a time.
const PAGE_BYTES: usize = 256 << 10;

/// The parts of a list. No page has entries of both.
#[derive(Clone, Copy)]
enum ListSection {
    Erasures,
    Exclusions,
}

/// Packs the entries that the shards send into sealed pages, and sums them up.
struct ErasureListBuilder {
    key: BackupKey,
    /// The erasures and opt-outs. This stream holds the export's permit.
    erasures: Fuse<PageStream<ExportPage>>,
    /// The blocks and take-downs.
    exclusions: Fuse<PageStream<ExportPage>>,
    summary: ErasureListSummary,
    pages_hasher: blake3::Hasher,
    entries_hasher: blake3::Hasher,
    /// The number of slots whose shards have sent all their entries.
    complete_slots: u32,
}

impl ErasureListBuilder {
    /// Returns the next sealed page, or `None` after the last.
    async fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        let mut entries = self.read_entries(ListSection::Erasures).await?;
        if entries.is_empty() {
            entries = self.read_entries(ListSection::Exclusions).await?;
        } else if let Some(extension) = &mut self.summary.extension {
            extension.erasure_pages += 1;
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

    /// Returns the entries of a section's next page, or none after its last.
    async fn read_entries(&mut self, section: ListSection) -> Result<Vec<ErasureListEntry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES {
            let shard_pages = match section {
                ListSection::Erasures => &mut self.erasures,
                ListSection::Exclusions => &mut self.exclusions,
            };
            match shard_pages.try_next().await? {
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
                None => break,
            }
        }
        Ok(entries)
    }

    /// Adds an entry to the summary, and returns its encoded size.
    fn count_entry(&mut self, entry: &ErasureListEntry) -> usize {
        match entry {
            ErasureListEntry::Erasure { .. } | ErasureListEntry::ImportedErasure(_) => self.summary.erasures += 1,
            ErasureListEntry::OptOut { consent, .. } => {
                self.summary.opt_outs += u64::from(*consent != Consent::default())
            }
            ErasureListEntry::Blocks { item_ids, .. } => {
                self.summary.extension.get_or_insert_default().blocks += item_ids.len() as u64;
            }
            ErasureListEntry::TakeDown(_) => self.summary.extension.get_or_insert_default().take_downs += 1,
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
        None => Ok(Some((ErasureListPart::Header(Box::new(builder.finish()?)), None))),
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

    /// Streams the blocks and take-downs, as each shard has them when it is reached.
    fn export_exclusions(self) -> Result<PageStream<ExportPage>> {
        let view = self.gateway.metadata_view()?;
        let shards = [view.shards(Keyspace::Users), view.shards(Keyspace::Items)].concat();
        let deadline = Deadline::after(Duration::from_millis(self.gateway.settings().export_deadline_ms));
        let gateway = self.gateway.clone();
        let streams = futures::stream::iter(shards).then(move |shard| {
            ShardExporter::new(&gateway).export_slots_of(shard, ExportKind::Exclusions, None, deadline)
        });
        Ok(streams.try_flatten().boxed())
    }

    /// Streams the erasure list, as of a new snapshot in which no merge or erasure is half done. Its header comes last.
    ///
    /// # Errors
    /// `Overloaded` if too many exports are running; `Unavailable` if a shard has no leader; `Conflict` for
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
            let lineage = self.gateway.collection().lineage(cluster.id);
            let mut extension = None;
            let mut exclusions = futures::stream::empty().boxed();
            if metadata.supports(Feature::ExtendedErasureLists) {
                let active_collections = list_active_collections(&metadata, cluster.id, lineage.origin());
                extension = Some(ErasureListExtension { active_collections, ..ErasureListExtension::default() });
                exclusions = self.export_exclusions()?;
            }
            let summary = ErasureListSummary {
                id: u64::from_be_bytes(id),
                lineage,
                data_key_fingerprint: self.gateway.data_key().fingerprint().to_string(),
                placement_key_fingerprint: placement_key_fingerprint(&cluster.placement_key),
                created_ms,
                log_position: 0,
                erasures: 0,
                opt_outs: 0,
                entries_digest: 0,
                pages: 0,
                blake3: String::new(),
                extension,
            };
            let digest_key = self.gateway.data_key().derive_key("docent 2026-12 digests of erasure lists");
            let builder = ErasureListBuilder {
                key: self.gateway.backup_key(),
                erasures: shard_pages.fuse(),
                exclusions: exclusions.fuse(),
                summary,
                pages_hasher: blake3::Hasher::new(),
                entries_hasher: blake3::Hasher::new_keyed(&digest_key),
                complete_slots: 0,
            };
            Ok(futures::stream::try_unfold(Some(builder), next_part).boxed())
        })
    }
}

/// Returns [`ErasureListExtension::active_collections`]. The oldest are kept, because they are the others' originals.
fn list_active_collections(metadata: &ClusterMetadata, cluster: ClusterId, origin: ClusterId) -> Vec<String> {
    let lineages = metadata.collections.active().map(|collection| collection.lineage(cluster));
    let related = lineages.filter(|lineage| lineage.origin() == origin);
    related.take(MAX_ACTIVE_COLLECTIONS).map(|lineage| lineage.latest().to_string()).collect()
}

/// Returns a hexadecimal hash that shows whether two clusters have the same placement key, without revealing the key.
pub fn placement_key_fingerprint(placement_key: &[u8; 16]) -> String {
    blake3::Hash::from(blake3::derive_key("docent 2026-11 proof of a placement key", placement_key)).to_string()
}
