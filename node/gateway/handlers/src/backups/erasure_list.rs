//! Verifies an erasure list, and stores it in the shards of a restore.

use super::BackupHandlers;
use docent_api::operations::Operation;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::shard_map::ShardMap;
use docent_proto::internal::shard::ShardRequest;
use docent_security::backup_key::PageContext;
use docent_security::erasure_list::ErasureListHeader;
use docent_types::backup::{ErasureListEntry, RestoreId};
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId, codec};
use futures::future::BoxFuture;

impl<'a> BackupHandlers<'a> {
    /// Checks that a list's header was written under this cluster's data key. The header has the hash of the pages.
    ///
    /// # Errors
    /// `Corrupt` if it was not, or if it is malformed.
    pub fn verify_erasure_list(self, header: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        let work = async move { ErasureListHeader::parse(header)?.verify(&self.gateway.backup_key()) };
        self.gateway.admit(Operation::VerifyErasureList, work)
    }

    /// Stores one sealed page of a list in the shards, which must be closed for `restore` and have none of its records
    /// yet. The call can be repeated. Pages with blocks must follow the erasures of all lists.
    ///
    /// # Errors
    /// `Corrupt` if the page is not authentic; `Conflict` if a shard is in another state.
    pub fn restore_erasure_list(
        self,
        restore: RestoreId,
        list_id: u64,
        page: u64,
        sealed: &'a [u8],
    ) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            let plain = self.gateway.backup_key().open(PageContext::ErasureList { list_id, page }, sealed)?;
            let entries = self.group_entries_by_shard(codec::decode("a page of an erasure list", &plain)?)?;
            let writes = entries.into_iter().map(|(shard, entries)| self.restore_entries(shard, restore, entries));
            try_join_all(writes).await.map(drop)
        };
        self.gateway.admit(Operation::RestoreErasureList, work)
    }

    fn group_entries_by_shard(self, entries: Vec<ErasureListEntry>) -> Result<ShardMap<Vec<ErasureListEntry>>> {
        let view = self.gateway.metadata_view()?;
        let mut groups: ShardMap<Vec<ErasureListEntry>> = ShardMap::default();
        let is_extended = view.cluster_metadata.supports(Feature::ExtendedErasureLists);
        for entry in entries {
            let shards = match &entry {
                ErasureListEntry::Erasure { slot, .. } => vec![view.shard_for_slot(Keyspace::Users, *slot)?],
                ErasureListEntry::ImportedErasure(_) => view.shards(Keyspace::Users),
                ErasureListEntry::OptOut { user_id, .. } => vec![view.user_shard(user_id)?],
                _ if !is_extended => {
                    let message = "the erasure list has a newer format than the cluster; run `docent upgrade finalize`";
                    return Err(Error::new(ErrorKind::Conflict, message));
                }
                ErasureListEntry::Blocks { user_id, .. } => vec![view.user_shard(user_id)?],
                ErasureListEntry::TakeDown(item_id) => vec![view.item_shard(item_id)?],
            };
            for shard in shards {
                groups.push(shard, entry.clone());
            }
        }
        Ok(groups)
    }

    async fn restore_entries(self, shard: ShardId, restore: RestoreId, entries: Vec<ErasureListEntry>) -> Result<()> {
        let request = match shard.keyspace {
            Keyspace::Users => {
                ShardRequest::WriteUsers { shard, command: UserCommand::RestoreErasureList { restore, entries } }
            }
            Keyspace::Items => {
                let item_ids = entries.into_iter().filter_map(taken_down_item).collect();
                ShardRequest::WriteItems { shard, command: ItemCommand::RestoreTakeDowns { restore, item_ids } }
            }
        };
        self.send_restore_step(shard, restore, request).await.map(drop)
    }
}

fn taken_down_item(entry: ErasureListEntry) -> Option<ItemId> {
    match entry {
        ErasureListEntry::TakeDown(item_id) => Some(item_id),
        _ => None,
    }
}
