//! Exports everything that is stored about one person, under any of their ids.
//!
//! The first page is read when none of the person's ids is in the middle of a merge or an erasure, so the account then
//! holds all of their data. The cursor carries a hash of the account's identity, and a later page fails if a merge or
//! an erasure has changed it. An export therefore never lacks or repeats events silently.

use super::UserHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::events::EventIngester;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, CONCURRENT_OPERATIONS, waiting_for_merge};
use docent_gateway::data::users::{UserAccess, no_such_user};
use docent_gateway::identity::pseudonyms::{IdTranslator, for_field};
use docent_gateway::routing::concurrent::try_join_all;
use docent_runtime::Deadline;
use docent_types::collection::CollectionState;
use docent_types::experiment::{Enrollment, ExperimentRef};
use docent_types::merge::{MAX_REDIRECTS, too_many_redirects};
use docent_types::user_export::{StoredUserPage, UserExportPage, UserRecords};
use docent_types::{Error, ErrorKind, EventId, Result, UserId};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The contents of an export's cursor.
#[derive(Serialize, Deserialize)]
struct UserExportPosition {
    identity_hash: u64,
    after: EventId,
}

impl<'a> UserHandlers<'a> {
    /// Returns a page of a person's export: the first, or the one that `cursor` names. Events that are written or
    /// deleted between two pages may or may not be included; all others are included exactly once.
    ///
    /// # Errors
    /// `NotFound` if nothing is stored under the id, not even an erasure mark. `Conflict` if the person was merged or
    /// erased after the first page. `Invalid` for a damaged cursor. Any error from the shards.
    pub fn export_user(self, named_id: UserId, cursor: Option<String>) -> BoxFuture<'a, Result<UserExportPage>> {
        let work = async move {
            let mut ids = self.gateway.id_translator();
            let user_id = ids.identify_user(named_id.as_str())?;
            let cursors = ListCursorCodec::new(self.gateway, Operation::ExportUser);
            // Reading may have to finish a merge, so it gets as much time as a write.
            let deadline = self.gateway.write_deadline();
            let mut page = match cursor {
                None => self.read_first_export_page(&user_id, deadline).await?,
                Some(cursor) => self.read_later_export_page(&user_id, cursors.decode(&cursor)?, deadline).await?,
            };
            if let Some(foreign) = EventIngester::new(self.gateway).find_foreign_order(&user_id, deadline).await? {
                let foreign_ids = BTreeSet::from_iter(foreign.events.iter().map(|event| &event.event_id));
                page.events.retain(|event| !foreign_ids.contains(&event.event_id));
            }
            let identity_hash = page.identity_hash;
            let collection = self.gateway.metadata_view()?.collection;
            let enrollments = page.records.enrollments.iter();
            Ok(UserExportPage {
                enrollment_names: enrollments.map(|enrollment| enrollment_names(&collection, enrollment)).collect(),
                records: present_records(&mut ids, page.records)?,
                events: ids.present_events(page.events)?,
                next_cursor: page.next.map(|after| cursors.encode(&UserExportPosition { identity_hash, after })),
            })
        };
        self.gateway.admit(Operation::ExportUser, work)
    }

    async fn read_first_export_page(self, user_id: &UserId, deadline: Deadline) -> Result<StoredUserPage> {
        for _ in 0..MAX_REDIRECTS {
            if let Some(page) = self.try_read_first_export_page(user_id, deadline).await? {
                let is_unknown = page.records == UserRecords::default();
                return if is_unknown { Err(no_such_user()) } else { Ok(page) };
            }
        }
        Err(too_many_redirects())
    }

    /// Returns `None` if a merge or an erasure interfered. It has then been finished, or the next attempt finishes it.
    async fn try_read_first_export_page(self, user_id: &UserId, deadline: Deadline) -> Result<Option<StoredUserPage>> {
        let shards = ClusterUserShards::new(self.gateway, deadline);
        let link = protocol::resolve_alias(&shards, user_id).await?;
        let account = link.as_ref().map_or(user_id, |link| &link.account);
        protocol::finish_pending(&shards, account).await.map_err(waiting_for_merge)?;

        let mut page = UserAccess::new(self.gateway).read_stored_page(account, None, deadline).await?;
        let aliases = page.records.user.as_ref().map(|user| user.merged.clone()).unwrap_or_default();
        if let Some(link) = link.as_ref().filter(|_| !aliases.contains(user_id)) {
            protocol::end_link(&shards, link).await.map_err(waiting_for_merge)?;
            return Ok(None);
        }
        if page.is_being_merged || page.records.user.as_ref().is_some_and(|user| user.merged_into.is_some()) {
            return Ok(None);
        }
        if aliases.is_empty() {
            return Ok(Some(page));
        }

        let mut has_finished_merge = false;
        for aliases in aliases.chunks(CONCURRENT_OPERATIONS) {
            let reads =
                aliases.iter().map(|alias| UserAccess::new(self.gateway).read_stored_page(alias, None, deadline));
            for (alias, alias_page) in aliases.iter().zip(try_join_all(reads).await?) {
                if alias_page.is_being_merged {
                    protocol::finish_pending(&shards, alias).await.map_err(waiting_for_merge)?;
                    has_finished_merge = true;
                }
                page.records.erasures.extend(alias_page.records.erasures);
            }
        }
        // A merge may have ended between the reads of the account and of its alias. Only now is it certain that the
        // account has received everything, so it is read again.
        let mut complete = UserAccess::new(self.gateway).read_stored_page(account, None, deadline).await?;
        complete.records.erasures = page.records.erasures;
        Ok((!has_finished_merge && complete.identity_hash == page.identity_hash).then_some(complete))
    }

    async fn read_later_export_page(
        self,
        user_id: &UserId,
        position: UserExportPosition,
        deadline: Deadline,
    ) -> Result<StoredUserPage> {
        let link = protocol::resolve_alias(&ClusterUserShards::new(self.gateway, deadline), user_id).await?;
        let account = link.as_ref().map_or(user_id, |link| &link.account);
        let page = UserAccess::new(self.gateway).read_stored_page(account, Some(position.after), deadline).await?;
        if page.identity_hash != position.identity_hash {
            let message = "the user was merged or erased during the export, or the cursor belongs to another user; \
                           start the export again";
            return Err(for_field(Error::new(ErrorKind::Conflict, message), "cursor"));
        }
        Ok(page)
    }
}

/// Returns the names of an enrollment's experiment and arm, unless the experiment was removed.
fn enrollment_names(collection: &CollectionState, enrollment: &Enrollment) -> Option<ExperimentRef> {
    let definition = &collection.experiment_by_id(enrollment.experiment)?.definition;
    Some(ExperimentRef { name: definition.name.clone(), arm: definition.arms.get(enrollment.arm)?.name.clone() })
}

fn present_records(ids: &mut IdTranslator, records: UserRecords) -> Result<UserRecords> {
    let UserRecords { user, mut merges, mut erasures, mut recommendations, enrollments, vectors } = records;
    for (alias, _) in &mut merges {
        *alias = ids.present_user_id(alias)?;
    }
    merges.sort_by(|a, b| a.0.cmp(&b.0));
    for erasure in &mut erasures {
        erasure.user_id = ids.present_user_id(&erasure.user_id)?;
    }
    for event in recommendations.iter_mut().flat_map(|entry| &mut entry.attributed_events).flatten() {
        event.event_id = ids.present_event_id(&event.event_id)?;
    }
    let user = user.map(|user| ids.present_user(user)).transpose()?;
    Ok(UserRecords { user, merges, erasures, recommendations, enrollments, vectors })
}
