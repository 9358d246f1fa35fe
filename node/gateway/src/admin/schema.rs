//! The event schema: read from the catalog, changed through the coordinator, and dry-run against stored events.

use crate::admin::cluster::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use crate::data::export::ExportReadPoint;
use crate::gateway::Gateway;
use docent_proto::internal::coordinator::{CoordinatorRequest as Ask, CoordinatorResponse as Told};
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::schema::spec::SchemaSpec;
use docent_types::schema::{HidePolicy, Schema};
use docent_types::{ErrorKind, Result, UserId};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The result of a schema change or its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChangeResult {
    /// The revision that there is now.
    pub revision: u64,
    /// A line for each type that changes.
    pub changes: Vec<String>,
    /// Of a dry run: what it would mean for the events that are there.
    pub effect: Option<SchemaChangeEffect>,
}

/// Events that would say something else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchemaChangeEffect {
    pub events: u64,
    /// Users who have any.
    pub users: u64,
    /// Whether all events were read: there is little time for it.
    pub is_complete: bool,
}

/// Time budget for scanning events in a dry run.
const DRY_RUN_SCAN_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum attempts at a change that conflicts because this node's catalog lags behind the coordinators'.
const MAX_ATTEMPTS: usize = 5;

impl Gateway {
    /// The newest schema that this node knows.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn get_schema(&self) -> Result<Arc<Schema>> {
        self.admit_query("get_schema", async { Ok(self.current_schema()) }).await
    }

    pub(crate) fn current_schema(&self) -> Arc<Schema> {
        self.inner.router.cluster_metadata.borrow().schema.clone()
    }

    /// Replaces the schema, at once for all that is read from now on; or with `is_dry_run` only tells what would come of it.
    ///
    /// # Errors
    /// `Invalid` naming the field; `Conflict` where the form names another revision than there is.
    pub async fn apply_schema(&self, form: SchemaSpec, is_dry_run: bool) -> Result<SchemaChangeResult> {
        match is_dry_run {
            true => self.admit_query("apply_schema_dry_run", self.dry_run_schema(form)).await,
            false => self.admit_write("apply_schema", self.set_schema(form)).await,
        }
    }

    async fn set_schema(&self, form: SchemaSpec) -> Result<SchemaChangeResult> {
        let (named, wanted) = (form.revision, form.into_schema()?);
        let deadline = self.write_deadline();
        for attempt in 1.. {
            let old = self.current_schema();
            let schema = Schema { revision: named.unwrap_or(old.revision), ..wanted.clone() };
            match self.inner.coordinators.call(Ask::SetSchema(schema), deadline).await {
                Ok(Told::SchemaRevision(revision)) => {
                    self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |catalog| catalog.schema.revision >= revision)
                        .await;
                    return Ok(SchemaChangeResult { revision, changes: old.describe_changes(&wanted), effect: None });
                }
                Ok(_) => return Err(unexpected_coordinator_response()),
                // Somebody else's change is on its way to this node, and the client wants to replace whichever there is.
                Err(error) if error.kind == ErrorKind::Conflict && named.is_none() && attempt < MAX_ATTEMPTS => {
                    self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |catalog| {
                        catalog.schema.revision > old.revision
                    })
                    .await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(unexpected_coordinator_response())
    }

    async fn dry_run_schema(&self, form: SchemaSpec) -> Result<SchemaChangeResult> {
        let (old, new) = (self.current_schema(), form.into_schema()?);
        let changes = old.describe_changes(&new);
        let effect = match changes.is_empty() {
            true => SchemaChangeEffect { is_complete: true, ..SchemaChangeEffect::default() },
            false => self.count_affected_events(&old, &new).await?,
        };
        Ok(SchemaChangeResult { revision: old.revision, changes, effect: Some(effect) })
    }

    /// Reads every event, as far as there is time. Those of a user come one after the other.
    async fn count_affected_events(&self, old: &Schema, new: &Schema) -> Result<SchemaChangeEffect> {
        let (mut effect, mut last, deadline) =
            (SchemaChangeEffect::default(), None::<UserId>, Deadline::after(DRY_RUN_SCAN_TIMEOUT));
        let mut pages = self.export_events(None, ExportReadPoint::Latest).await?;
        loop {
            match deadline.run_with_timeout("reading events", async { Ok(pages.next().await) }).await {
                Ok(None) => return Ok(SchemaChangeEffect { is_complete: true, ..effect }),
                Ok(Some(Ok(events))) => {
                    for event in
                        events.into_iter().filter(|event| interpret_event(old, event) != interpret_event(new, event))
                    {
                        effect.events += 1;
                        effect.users += u64::from(last.as_ref() != Some(&event.user_id));
                        last = Some(event.user_id);
                    }
                }
                Ok(Some(Err(error))) | Err(error) => {
                    tracing::debug!(%error, "a dry run did not read all events");
                    return Ok(effect);
                }
            }
        }
    }
}

/// The values that a change of attributes brings, without those that it removes.
pub(crate) fn assigned_attributes(
    changes: &BTreeMap<String, Option<String>>,
) -> impl Iterator<Item = (&String, &String)> {
    changes.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
}

/// Everything that a schema makes of an event.
fn interpret_event(schema: &Schema, event: &Event) -> (f32, HidePolicy, bool) {
    let declared = schema.types.get(&*event.event_type);
    let hides = declared.map_or(HidePolicy::Never, |declared| declared.hide_policy(event.value));
    let is_popular = schema.counts_as_popular(&event.event_type, event.value);
    (schema.signal(&event.event_type, event.value), hides, is_popular)
}
