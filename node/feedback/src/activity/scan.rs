//! Reads the activities of all users of a shard in one pass.

use super::UserActivity;
use docent_shard::events::{Scanned, scan_with_events};
use docent_shard::layout::key::{self, RecordKind};
use docent_shard::layout::record::check_stored_id;
use docent_shard::{StateView, UserShard};
use docent_types::schema::Schema;
use docent_types::{Keyspace, Result, SlotRange, UserId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Visits each user of `slots` who has events or stored recommendations, once and with an untrimmed activity.
///
/// # Errors
/// Fails if the store cannot be read, a record is corrupt, or `visit` fails.
pub fn scan_activities(
    shard: &UserShard,
    view: &dyn StateView,
    slots: SlotRange,
    schema: &Schema,
    visit: &mut dyn FnMut(&UserId, &UserActivity) -> Result<()>,
) -> Result<()> {
    let mut user = ScannedUserBuffer::default();
    let mut early_refunds_by_user = BTreeMap::new();
    let (from, to) = key::slot_bounds(Keyspace::Users, slots);
    scan_with_events(view, &from, Some(&to), &mut |scanned| {
        let (key, value) = match scanned {
            Scanned::Record { key, value } => (key, value),
            Scanned::Events(run) => {
                if run.is_first {
                    user.finish(visit)?;
                    user.key.extend_from_slice(run.user_key()?.suffix);
                    user.activity.early_refunds = early_refunds_by_user.remove(&user.key).unwrap_or_default();
                }
                run.records.iter().try_for_each(|record| user.activity.push_record(shard, schema, record, 0))?;
                return Ok(ControlFlow::Continue(()));
            }
        };
        let Some(parsed) = key::parse(key) else { return Ok(ControlFlow::Continue(())) };
        match parsed.kind {
            // Within a slot, all user records sort before the first event.
            RecordKind::User => {
                let early_refunds = shard.decode_early_refunds(value)?;
                if !early_refunds.is_empty() {
                    early_refunds_by_user.insert(parsed.suffix.to_vec(), early_refunds);
                }
            }
            RecordKind::RecommendationWindow => {
                let user_id = user_of_key(parsed.suffix)?;
                if shard.events(&user_id).is_empty(view)? {
                    visit(&user_id, &UserActivity::default())?;
                }
            }
            _ => {}
        }
        Ok(ControlFlow::Continue(()))
    })?;
    user.finish(visit)
}

/// The user whom the scan is reading. The buffers are reused from user to user.
#[derive(Default)]
struct ScannedUserBuffer {
    /// The id as encoded in keys.
    key: Vec<u8>,
    activity: UserActivity,
}

impl ScannedUserBuffer {
    /// Visits the user, if there is one, and empties the buffers.
    fn finish(&mut self, visit: &mut dyn FnMut(&UserId, &UserActivity) -> Result<()>) -> Result<()> {
        if self.key.is_empty() {
            return Ok(());
        }
        self.activity.sort();
        visit(&user_of_key(&self.key)?, &self.activity)?;
        self.key.clear();
        self.activity.events.clear();
        self.activity.item_ids.clear();
        self.activity.types.clear();
        self.activity.type_indexes.clear();
        Ok(())
    }
}

fn user_of_key(suffix: &[u8]) -> Result<UserId> {
    let (user_id, _) = key::split_id(suffix)?;
    check_stored_id(UserId::new(user_id))
}
