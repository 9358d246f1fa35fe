//! Reads and replaces the schema, and previews the effect of a change on the stored events.

use crate::admin::cluster::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use crate::data::export::ExportReadPoint;
use crate::gateway::Gateway;
use crate::principal::Role;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::retention::EventRetention;
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{HidePolicy, Schema};
use docent_types::{Error, ErrorKind, Result, UserId};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The result of a schema change or its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChangeResult {
    /// The current revision, which a dry run leaves unchanged.
    pub revision: u64,
    /// One line for each event type that changes.
    pub changes: Vec<String>,
    /// For a dry run, the effect on the stored events.
    pub effect: Option<SchemaChangeEffect>,
}

/// The stored events that a new schema would reinterpret or delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchemaChangeEffect {
    /// The number of events whose meaning would change.
    pub events: u64,
    /// The number of users with such an event.
    pub users: u64,
    /// The number of events that the new retention periods would delete, and the current ones keep.
    pub expiring_events: u64,
    /// Whether all events were read within the time limit. If not, the counts are lower bounds.
    pub is_complete: bool,
}

/// Time budget for scanning events in a dry run.
const DRY_RUN_SCAN_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum attempts at a change that conflicts because this node's copy of the schema is outdated.
const MAX_ATTEMPTS: usize = 5;

impl Gateway {
    /// Returns the newest schema that this node knows.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn get_schema(&self) -> Result<Arc<Schema>> {
        self.admit(Operation::GetSchema, async { Ok(self.current_schema()) }).await
    }

    pub(crate) fn current_schema(&self) -> Arc<Schema> {
        self.inner.router.cluster_metadata.borrow().collection.schema.clone()
    }

    /// Replaces the schema, which takes effect immediately for all events. A dry run only reports the effect.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if `spec` names a revision other than the current one;
    /// `PermissionDenied` if it changes a retention period and the caller may not.
    pub async fn apply_schema(&self, spec: SchemaSpec, is_dry_run: bool) -> Result<SchemaChangeResult> {
        if is_dry_run {
            self.admit(Operation::ApplySchemaDryRun, self.dry_run_schema(spec)).await
        } else {
            self.admit(Operation::ApplySchema, self.set_schema(spec)).await
        }
    }

    async fn set_schema(&self, spec: SchemaSpec) -> Result<SchemaChangeResult> {
        let expected_revision = spec.revision;
        let new_schema = spec.into_schema()?;
        let deadline = self.write_deadline();
        let mut attempt = 1;
        loop {
            if let Some(revision) = expected_revision {
                self.wait_for_schema_revision(revision).await;
            }
            let old_schema = self.current_schema();
            // The permission below depends on the schema that is replaced, so that must be the one that this node has.
            if expected_revision.is_some_and(|revision| revision > old_schema.revision) {
                let message = format!("the schema has revision {} on this node; read it again", old_schema.revision);
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            if EventRetention::from_schema(&new_schema) != EventRetention::from_schema(&old_schema) {
                self.principal.authorize(Operation::ChangeRetention)?;
            }
            let schema = Schema { revision: expected_revision.unwrap_or(old_schema.revision), ..new_schema.clone() };
            match self.inner.coordinators.call(CoordinatorRequest::SetSchema(schema), deadline).await {
                Ok(CoordinatorResponse::SchemaRevision(revision)) => {
                    self.wait_for_schema_revision(revision).await;
                    let changes = old_schema.describe_changes(&new_schema);
                    return Ok(SchemaChangeResult { revision, changes, effect: None });
                }
                Ok(_) => return Err(unexpected_coordinator_response()),
                // Another change has not reached this node yet. The client named no revision, so retry once this node
                // has the newer schema.
                Err(error)
                    if error.kind == ErrorKind::Conflict && expected_revision.is_none() && attempt < MAX_ATTEMPTS =>
                {
                    self.wait_for_schema_revision(old_schema.revision + 1).await;
                    attempt += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn wait_for_schema_revision(&self, revision: u64) {
        self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
            metadata.collection.schema.revision >= revision
        })
        .await;
    }

    async fn dry_run_schema(&self, spec: SchemaSpec) -> Result<SchemaChangeResult> {
        let old_schema = self.current_schema();
        let new_schema = spec.into_schema()?;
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
    async fn count_affected_events(&self, old: &Schema, new: &Schema) -> Result<SchemaChangeEffect> {
        let deadline = Deadline::after(DRY_RUN_SCAN_TIMEOUT);
        let mut pages = self.for_internal_read(Role::Train).export_events(None, ExportReadPoint::Latest).await?;
        let mut effect = SchemaChangeEffect::default();
        let old_retention = EventRetention::from_schema(old);
        let new_retention = EventRetention::from_schema(new);
        let now_ms = self.inner.clock.now_ms();
        // An export groups events by user, so counting the changes of user counts distinct users.
        let mut previous_user: Option<UserId> = None;
        loop {
            let events = match deadline.run_with_timeout("reading events", pages.try_next()).await {
                Ok(Some(events)) => events,
                Ok(None) => return Ok(SchemaChangeEffect { is_complete: true, ..effect }),
                Err(error) => {
                    tracing::debug!(%error, "schema dry run stopped before reading all events");
                    return Ok(effect);
                }
            };
            for event in events {
                if new_retention.is_expired(&event.event_type, event.timestamp_ms, now_ms)
                    && !old_retention.is_expired(&event.event_type, event.timestamp_ms, now_ms)
                {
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
}

/// Returns the attributes that a partial update sets, skipping those that it removes.
pub(crate) fn assigned_attributes(
    changes: &BTreeMap<String, Option<String>>,
) -> impl Iterator<Item = (&String, &String)> {
    changes.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
}

/// Everything that a schema derives from an event, for comparing two schemas.
#[derive(PartialEq)]
struct EventMeaning {
    signal: f32,
    hide_policy: HidePolicy,
    counts_as_popular: bool,
}

fn interpret_event(schema: &Schema, event: &Event) -> EventMeaning {
    let event_type = schema.types.get(&*event.event_type);
    EventMeaning {
        signal: schema.signal(&event.event_type, event.value),
        hide_policy: event_type.map_or(HidePolicy::Never, |event_type| event_type.hide_policy(event.value)),
        counts_as_popular: schema.counts_as_popular(&event.event_type, event.value),
    }
}
