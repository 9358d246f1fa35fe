//! Imports the complete items, users and erasures of an export.

use super::ImportHandlers;
use bytes::Bytes;
use docent_api::operations::Operation;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use docent_gateway::data::order_directory;
use docent_gateway::data::repeated_ids;
use docent_gateway::data::users::UserAccess;
use docent_gateway::identity::pseudonyms::for_field;
use docent_gateway::routing::batch;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::metadata_view::MetadataView;
use docent_gateway::routing::splits::{WrittenProposal, retry_after_splits};
use docent_runtime::Deadline;
use docent_security::backup_key::PageContext;
use docent_types::command::{ItemCommand, ItemOutcome, UserCommand, UserOutcome};
use docent_types::event::validate_timestamp;
use docent_types::item::{DeletedItem, ItemState};
use docent_types::merge::ErasureMark;
use docent_types::order_owner::OrderHintPage;
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::upgrade::Feature;
use docent_types::user::{Consent, User};
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, ShardId, UserId, codec};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};

/// Number of merges that one batch of imported users runs concurrently.
const MAX_CONCURRENT_IMPORTED_MERGES: usize = 128;

impl<'a> ImportHandlers<'a> {
    /// Imports the items of an export. Returns the ids of those that were skipped, because they were deleted in this
    /// cluster and `restore_deleted` is false.
    ///
    /// An item that is taken down in either cluster stays taken down. Attributes are not checked against the schema,
    /// because they may predate it. Those of `deleted_items` that do not exist here get their tombstones.
    ///
    /// # Errors
    /// The same as `ItemHandlers::put_items`, or `Unknown` if a replica did not apply a take-down in time. It is safe
    /// to retry the whole batch.
    pub fn import_items(
        self,
        mut items: Vec<ItemState>,
        deleted_items: Vec<DeletedItem>,
        restore_deleted: bool,
    ) -> BoxFuture<'a, Result<Vec<ItemId>>> {
        let work = async move {
            batch::check_size("items", items.len())?;
            batch::check_size("deleted_items", deleted_items.len())?;
            let view = self.gateway.metadata_view()?;
            let deadline = self.gateway.write_deadline();
            let mut ids = self.gateway.id_translator();
            for (index, state) in items.iter_mut().enumerate() {
                ids.pseudonymize_item(&mut state.item, &view.collection.schema.attributes.items)
                    .and_then(|()| state.item.validate())
                    .map_err(|error| error.with_field_prefix(&format!("items[{index}]")))?;
            }

            let write = |shard, items| self.import_items_into_shard(&view, shard, items, restore_deleted, deadline);
            let skipped = self
                .gateway
                .write_in_proposals(Keyspace::Items, items, |state| state.item.item_id.as_str(), write)
                .await?;
            self.import_tombstones(deleted_items, deadline).await?;
            Ok(skipped.concat())
        };
        self.gateway.admit(Operation::ImportItems, work)
    }

    async fn import_tombstones(self, items: Vec<DeletedItem>, deadline: Deadline) -> Result<()> {
        if items.is_empty() {
            return Ok(());
        }
        let format = Feature::DeletedVariantProducts.format();
        self.gateway.newest_metadata().require_format(format, "importing deleted items")?;
        let write = |shard, items| async move {
            let command = ItemCommand::ImportTombstones { items };
            ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?;
            Ok(WrittenProposal::whole(()))
        };
        self.gateway.write_in_proposals(Keyspace::Items, items, |item| item.item_id.as_str(), write).await.map(drop)
    }

    /// Imports one proposal of items, and returns the ids of those that were skipped.
    async fn import_items_into_shard(
        self,
        view: &MetadataView,
        shard: ShardId,
        items: Vec<ItemState>,
        restore_deleted: bool,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<ItemId>>> {
        let mut skipped = Vec::new();
        let item_ids: Vec<ItemId> = items.iter().map(|state| state.item.item_id.clone()).collect();
        let has_take_down = items.iter().any(|state| state.is_taken_down);
        let command = ItemCommand::Import { items, restore_deleted };
        let written = ItemAccess::new(self.gateway).write_items_idempotently(shard, command, deadline).await?;
        if let ItemOutcome::Skipped(indexes) = written.outcome {
            skipped.extend(batch::select_by_index(&item_ids, &indexes));
        }
        if has_take_down {
            ItemAccess::new(self.gateway)
                .wait_for_all_replicas(view, written.position, written.holders, deadline)
                .await?;
        }
        self.gateway.known_items().insert(&item_ids);
        Ok(WrittenProposal::whole(skipped))
    }

    /// Imports users. Opt-outs and blocks from both clusters apply afterwards. A user with `merged_into` is merged into
    /// that account; `merged` is ignored, because it follows from that.
    ///
    /// Returns the users that were skipped: those who were erased in this cluster, unless `restore_deleted` is set, and
    /// those whose merge was rejected.
    ///
    /// # Errors
    /// The same as `UserHandlers::put_users`.
    pub fn import_users(self, mut users: Vec<User>, restore_deleted: bool) -> BoxFuture<'a, Result<Vec<UserId>>> {
        Box::pin(async move {
            self.authorize_consent_changes(users.iter(), restore_deleted)?;
            let work = async {
                batch::check_size("users", users.len())?;
                let deadline = self.gateway.write_deadline();
                let named_ids: Vec<UserId> = users.iter().map(|user| user.user_id.clone()).collect();

                let mut ids = self.gateway.id_translator();
                let mut accounts_by_alias = BTreeMap::new();
                for (index, user) in users.iter_mut().enumerate() {
                    ids.identify_imported_user(user)
                        .and_then(|()| user.validate())
                        .and_then(|()| user.opt_out_periods.validate(self.gateway.event_time_ms()))
                        .map_err(|error| error.with_field_prefix(&format!("users[{index}]")))?;
                    if let Some(account) = &user.merged_into {
                        accounts_by_alias.insert(user.user_id.clone(), account.clone());
                    }
                }

                let batch_ids: &Vec<UserId> = &users.iter().map(|user| user.user_id.clone()).collect();
                let users = repeated_ids::combined_users(users);
                let write =
                    |shard, users| self.import_users_into_shard(shard, users, batch_ids, restore_deleted, deadline);
                let mut skipped = self
                    .gateway
                    .write_in_proposals(Keyspace::Users, users, |user| user.user_id.as_str(), write)
                    .await?
                    .concat();
                for user_id in &skipped {
                    accounts_by_alias.remove(user_id);
                }
                skipped.extend(self.import_links(accounts_by_alias).await?);
                Ok(select_named_ids(named_ids, batch_ids, &skipped))
            };
            self.gateway.admit(Operation::ImportUsers, work).await
        })
    }

    /// Checks the permission for an import that has opt-outs, or can bring erased users back. A line that claims to be
    /// newer than an erasure also replaces the opt-outs that the erasure kept.
    pub(super) fn authorize_consent_changes<'u>(
        self,
        users: impl Iterator<Item = &'u User>,
        restore_deleted: bool,
    ) -> Result<()> {
        let mut overrides_erasure = restore_deleted;
        let mut has_opt_out = false;
        for user in users {
            overrides_erasure |= user.last_erased_ms.is_some();
            has_opt_out |= user.consent != Consent::default() || !user.opt_out_periods.is_empty();
        }
        if overrides_erasure {
            self.gateway.principal().authorize(Operation::OverrideConsent)?;
        }
        if has_opt_out {
            self.gateway.principal().authorize(Operation::SetConsent)?;
        }
        Ok(())
    }

    /// Imports one proposal of users and returns those that were skipped. `batch_ids` are the ids of the whole
    /// request.
    async fn import_users_into_shard(
        self,
        shard: ShardId,
        users: Vec<User>,
        batch_ids: &[UserId],
        restore_deleted: bool,
        deadline: Deadline,
    ) -> Result<WrittenProposal<Vec<UserId>>> {
        let mut skipped = Vec::new();
        let command = UserCommand::ImportUsers { users: users.clone(), restore_deleted };
        let (erased, redirected) =
            match UserAccess::new(self.gateway).write_user_shard(shard, command, deadline).await? {
                UserOutcome::Partial { erased, redirected } => (erased, redirected),
                UserOutcome::Rejected(error) => {
                    let ids: Vec<UserId> = users.into_iter().map(|user| user.user_id).collect();
                    return Err(reindex_error_to_batch(error, &ids, batch_ids));
                }
                _ => (Vec::new(), Vec::new()),
            };
        skipped.extend(batch::select_by_index(&users, &erased).into_iter().map(|user| user.user_id));
        for users in batch::select_by_index(&users, &redirected).chunks(CONCURRENT_OPERATIONS) {
            let imports = users.iter().map(|user| self.import_redirected_user(user, restore_deleted));
            skipped.extend(try_join_all(imports).await?.into_iter().flatten());
        }
        Ok(WrittenProposal::whole(skipped))
    }

    /// Imports a user whose id is an alias in this cluster. Returns the id if the user was skipped.
    async fn import_redirected_user(self, user: &User, restore_deleted: bool) -> Result<Option<UserId>> {
        let import = |target: &UserId| {
            let users = vec![User { user_id: target.clone(), ..user.clone() }];
            Ok(UserCommand::ImportUsers { users, restore_deleted })
        };
        let write = protocol::write_to_person(
            &ClusterUserShards::new(self.gateway, self.gateway.write_deadline()),
            &user.user_id,
            &import,
        )
        .await?;
        Ok((write.outcome != UserOutcome::Done).then(|| user.user_id.clone()))
    }

    /// Merges imported aliases into their accounts. Returns the aliases whose merge was rejected.
    pub(super) async fn import_links(self, accounts_by_alias: BTreeMap<UserId, UserId>) -> Result<Vec<UserId>> {
        let links: Vec<_> = accounts_by_alias.into_iter().filter(|(alias, account)| alias != account).collect();
        let mut rejected = Vec::new();
        for links in links.chunks(MAX_CONCURRENT_IMPORTED_MERGES) {
            let merges = links.iter().map(|(alias, account)| self.import_link(alias, account));
            rejected.extend(try_join_all(merges).await?.into_iter().flatten());
        }
        Ok(rejected)
    }

    /// Merges an imported alias into its account. Returns the alias if the merge was rejected.
    async fn import_link(self, alias: &UserId, account: &UserId) -> Result<Option<UserId>> {
        if UserAccess::new(self.gateway).would_publish_known_user(alias, account)? {
            return Ok(Some(alias.clone()));
        }
        match protocol::merge(&ClusterUserShards::new(self.gateway, self.gateway.write_deadline()), alias, account)
            .await
        {
            Ok(_) => Ok(None),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(Some(alias.clone())),
            Err(error) => Err(error),
        }
    }

    /// Applies another cluster's erasures to the ids that this cluster does not know yet. `erased_orders` are
    /// pages of `ExportHandlers::export_erased_orders`, whose orders are then rejected under any user.
    ///
    /// # Errors
    /// `Conflict` unless `source_key` names this cluster's data key, because the marks hash pseudonyms. `Invalid` for
    /// more than 10,000 marks, a time in the future or an altered page; any error from the shards. It is safe to retry.
    pub fn import_erasures(
        self,
        marks: Vec<ErasureMark>,
        erased_orders: Vec<Bytes>,
        source_key: DataKeyFingerprint,
    ) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            let own_key = self.gateway.pseudonym_fingerprint();
            if source_key != own_key {
                let message =
                    format!("the export was made under data key {source_key}, but this cluster has data key {own_key}");
                return Err(for_field(Error::new(ErrorKind::Conflict, message), "data_key_fingerprint"));
            }
            batch::check_size("erasures", marks.len())?;
            let now_ms = self.gateway.clock().now_ms();
            for (index, mark) in marks.iter().enumerate() {
                validate_timestamp(mark.erased_ms, now_ms)
                    .map_err(|error| error.with_field_prefix(&format!("erasures[{index}]")))?;
            }

            let deadline = self.gateway.write_deadline();
            for marks in batch::split_into_proposals(marks) {
                // An erasure mark holds only a hash of the id, so its shard is unknown and every shard gets it.
                let command = UserCommand::ImportErasures { marks, placement_keys: Vec::new() };
                self.apply_on_all_user_shards(&command, deadline).await?;
            }
            self.import_erased_orders(&erased_orders, deadline).await
        };
        self.gateway.admit(Operation::ImportErasures, work)
    }

    async fn import_erased_orders(self, sealed_pages: &[Bytes], deadline: Deadline) -> Result<()> {
        if sealed_pages.is_empty() {
            return Ok(());
        }
        let view = self.gateway.metadata_view()?;
        view.cluster_metadata.require_format(Feature::ErasedOrderExports.format(), "importing erased orders")?;
        let key = self.gateway.backup_key();
        let mut hints = BTreeSet::new();
        let mut placement_keys = BTreeSet::new();
        for sealed in sealed_pages {
            let plain = key
                .open(PageContext::ErasedOrders, sealed)
                .map_err(|error| Error::invalid("erased_orders", error.message))?;
            let page: OrderHintPage = codec::decode("a page of erased orders", &plain)?;
            hints.extend(page.hints);
            placement_keys.extend(page.placement_keys);
        }
        placement_keys.remove(&view.hasher().key());

        let placement_keys = placement_keys.into_iter().collect();
        let command = UserCommand::ImportErasures { marks: Vec::new(), placement_keys };
        self.apply_on_all_user_shards(&command, deadline).await?;
        order_directory::register(self.gateway, hints, deadline).await
    }

    /// Fails if any shard rejects the command.
    async fn apply_on_all_user_shards(self, command: &UserCommand, deadline: Deadline) -> Result<()> {
        for outcome in retry_after_splits(|| self.write_all_user_shards(command, deadline)).await? {
            if let UserOutcome::Rejected(error) = outcome {
                return Err(error);
            }
        }
        Ok(())
    }

    async fn write_all_user_shards(self, command: &UserCommand, deadline: Deadline) -> Result<Vec<UserOutcome>> {
        let shards = self.gateway.metadata_view()?.shards(Keyspace::Users);
        try_join_all(
            shards
                .into_iter()
                .map(|shard| UserAccess::new(self.gateway).write_user_shard(shard, command.clone(), deadline)),
        )
        .await
    }
}

/// Returns the `selected` users of a batch as the client named them. `stored_ids` are the pseudonyms of `named_ids`.
fn select_named_ids(named_ids: Vec<UserId>, stored_ids: &[UserId], selected: &[UserId]) -> Vec<UserId> {
    let selected: BTreeSet<&UserId> = selected.iter().collect();
    let pairs = named_ids.into_iter().zip(stored_ids).filter(|(_, stored_id)| selected.contains(stored_id));
    let distinct: BTreeSet<UserId> = pairs.map(|(named_id, _)| named_id).collect();
    distinct.into_iter().collect()
}

/// Rewrites the index in an error's field `users[i]...`, from the position in the shard's command to the position in
/// the client's batch.
fn reindex_error_to_batch(error: Error, command_ids: &[UserId], batch_ids: &[UserId]) -> Error {
    let field = error.field.as_deref().and_then(|field| {
        let (command_index, rest) = field.strip_prefix("users[")?.split_once(']')?;
        let user_id = command_ids.get(command_index.parse::<usize>().ok()?)?;
        Some(format!("users[{}]{rest}", batch_ids.iter().rposition(|id| id == user_id)?))
    });
    Error { field, ..error }
}
