//! Verifies an erasure list, and stores it in the shards of a restore (decision 0068).

use super::{BackupHandlers, to_restore_status};
use docent_api::operations::Operation;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::shard_map::ShardMap;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_security::backup_key::PageContext;
use docent_security::erasure_list::ErasureListHeader;
use docent_types::backup::{ErasureListEntry, RestoreId};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::{Keyspace, Result, ShardId, codec};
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

    /// Stores one sealed page of a list in the user shards, which must be closed for `restore` and have none of its
    /// records yet. The call can be repeated.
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
        for entry in entries {
            let shards = match &entry {
                ErasureListEntry::Erasure { slot, .. } => vec![view.shard_for_slot(Keyspace::Users, *slot)?],
                ErasureListEntry::ImportedErasure(_) => view.shards(Keyspace::Users),
                ErasureListEntry::OptOut { user_id, .. } => vec![view.user_shard(user_id)?],
            };
            for shard in shards {
                groups.push(shard, entry.clone());
            }
        }
        Ok(groups)
    }

    async fn restore_entries(self, shard: ShardId, restore: RestoreId, entries: Vec<ErasureListEntry>) -> Result<()> {
        let command = UserCommand::RestoreErasureList { restore, entries };
        let request = ShardRequest::WriteUsers { shard, command };
        match self
            .gateway
            .router()
            .call_leader(shard, &request, RetryPolicy::Deduplicated, self.gateway.write_deadline())
            .await?
        {
            ShardResponse::WroteUsers { outcome: UserOutcome::Restore(outcome), .. } => {
                to_restore_status(shard, restore, outcome).map(drop)
            }
            _ => Err(unexpected_shard_response(shard)),
        }
    }
}
