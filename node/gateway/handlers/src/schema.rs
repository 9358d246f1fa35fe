//! Reads and replaces the schema, and previews the effect of a change on the stored events.

use crate::schema_writer::{SchemaChangeEffect, SchemaChangeResult, SchemaWriter, check_new_time_zone};
use docent_api::operations::Operation;
use docent_api::schema::{SchemaChange, SchemaEffect};
use docent_gateway::Gateway;
use docent_gateway::data::export::{ExportReadPoint, ShardExporter, unexpected_page_error};
use docent_gateway::data::users::UserAccess;
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_runtime::Deadline;
use docent_types::api_key::Role;
use docent_types::event::Event;
use docent_types::retention::{AutomaticExpiry, EventRetention};
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{HidePolicy, Schema};
use docent_types::{Keyspace, Result, UserId};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

/// Time budget for scanning events in a dry run.
const DRY_RUN_SCAN_TIMEOUT: Duration = Duration::from_secs(15);

impl From<SchemaChangeResult> for SchemaChange {
    fn from(result: SchemaChangeResult) -> SchemaChange {
        let effect = result.effect.map(|effect| SchemaEffect {
            events: effect.events,
            users: effect.users,
            expiring_events: effect.expiring_events,
            is_complete: effect.is_complete,
        });
        // Only a dry run measures the effect.
        SchemaChange { revision: result.revision, changes: result.changes, dry_run: effect.is_some(), effect }
    }
}

/// The operations on the schema.
#[derive(Clone, Copy)]
pub struct SchemaHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> SchemaHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the newest schema that this node knows.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn get_schema(self) -> BoxFuture<'a, Result<Arc<Schema>>> {
        self.gateway.admit(Operation::GetSchema, async move { Ok(self.gateway.current_schema()) })
    }

    /// Replaces the schema, which takes effect immediately for all events. A dry run only reports the effect.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if `spec` names a revision other than the current one;
    /// `PermissionDenied` if it changes a retention period or another privacy setting, and the caller may not.
    pub fn apply_schema(self, spec: SchemaSpec, is_dry_run: bool) -> BoxFuture<'a, Result<SchemaChangeResult>> {
        Box::pin(async move {
            if is_dry_run {
                self.gateway.admit(Operation::ApplySchemaDryRun, self.dry_run_schema(spec)).await
            } else {
                self.gateway.admit(Operation::ApplySchema, SchemaWriter::new(self.gateway).set_schema(spec)).await
            }
        })
    }

    async fn dry_run_schema(self, spec: SchemaSpec) -> Result<SchemaChangeResult> {
        let old_schema = self.gateway.current_schema();
        let new_schema = spec.into_replacement_of(&old_schema)?;
        check_new_time_zone(&old_schema, &new_schema)?;
        let changes = old_schema.describe_changes(&new_schema);
        let effect = if changes.is_empty() {
            SchemaChangeEffect { is_complete: true, ..SchemaChangeEffect::default() }
        } else {
            self.count_affected_events(&old_schema, &new_schema).await?
        };
        Ok(SchemaChangeResult { revision: old_schema.revision, changes, effect: Some(effect) })
    }

    /// Counts the events that the two schemas interpret differently or that only the new one lets expire, for at most
    /// [`DRY_RUN_SCAN_TIMEOUT`].
    async fn count_affected_events(self, old: &Schema, new: &Schema) -> Result<SchemaChangeEffect> {
        let deadline = Deadline::after(DRY_RUN_SCAN_TIMEOUT);
        let gateway = self.gateway.for_internal_read(Role::Train);
        let kind = ExportKind::Events { import: None };
        let mut pages = ShardExporter::new(&gateway)
            .export_keyspace(Operation::ExportEvents, Keyspace::Users, kind, ExportReadPoint::Latest)
            .await?;
        let mut effect = SchemaChangeEffect::default();
        let old_retention = EventRetention::from_schema(old);
        let new_retention = EventRetention::from_schema(new);
        let old_expiry = AutomaticExpiry::from_schema(old);
        let new_expiry = AutomaticExpiry::from_schema(new);
        let now_ms = self.gateway.clock().now_ms();
        // An export groups events by user, so counting the changes of user counts distinct users.
        let mut previous_user: Option<UserId> = None;
        loop {
            let events = match deadline.run_with_timeout("reading events", pages.try_next()).await {
                Ok(Some(ExportPage::Events(events))) => events,
                Ok(Some(_)) => return Err(unexpected_page_error()),
                Ok(None) => return Ok(SchemaChangeEffect { is_complete: true, ..effect }),
                Err(error) => {
                    tracing::debug!(%error, "schema dry run stopped before reading all events");
                    return Ok(effect);
                }
            };
            for event in events {
                let may_expire = |expiry: &AutomaticExpiry| self.may_expire(expiry, &event, now_ms);
                let is_expired = new_retention.is_expired(&event.event_type, event.timestamp_ms, now_ms)
                    || (new_expiry.as_ref().is_some_and(may_expire) && !old_expiry.as_ref().is_some_and(may_expire));
                if is_expired && !old_retention.is_expired(&event.event_type, event.timestamp_ms, now_ms) {
                    effect.expiring_events += 1;
                }
                if interpret_event(old, &event) != interpret_event(new, &event) {
                    effect.events += 1;
                    effect.users += u64::from(previous_user.as_ref() != Some(&event.user_id));
                    previous_user = Some(event.user_id);
                }
            }
        }
    }

    /// Judges one event alone, so it also counts the old events of visitors who have bought something or come back.
    fn may_expire(self, expiry: &AutomaticExpiry, event: &Event, now_ms: i64) -> bool {
        if event.import.is_some() {
            return false;
        }
        expiry.is_old_impression(&event.event_type, event.timestamp_ms, now_ms)
            || (!expiry.keeps_visitor(&event.event_type, event.timestamp_ms, now_ms)
                && UserAccess::new(self.gateway).is_anonymous_visitor(&event.user_id).unwrap_or(false))
    }
}

/// Everything that a schema derives from an event, for comparing two schemas.
#[derive(PartialEq)]
struct EventMeaning {
    signal: f32,
    hide_policy: HidePolicy,
    counts_as_popular: bool,
}

fn interpret_event(schema: &Schema, event: &Event) -> EventMeaning {
    let event_type = schema.feedback_type(&event.event_type);
    EventMeaning {
        signal: schema.signal(&event.event_type, event.value),
        hide_policy: event_type.map_or(HidePolicy::Never, |event_type| event_type.hide_policy(event.value)),
        counts_as_popular: schema.counts_as_popular(&event.event_type, event.value),
    }
}
