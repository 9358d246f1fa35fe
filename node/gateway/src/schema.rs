//! The event schema: read from the catalog, changed through the coordinator, and dry-run against stored events.

use crate::admin::{SEEN, unfitting};
use crate::export::ReadAt;
use crate::gateway::Gateway;
use docent_proto::internal::coordinator::{Request as Ask, Response as Told};
use docent_runtime::Deadline;
use docent_types::event::Event;
use docent_types::schema::form::Form;
use docent_types::schema::{Hides, Schema};
use docent_types::{Kind, Result, UserId};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The result of a schema change or its dry run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChange {
    /// The revision that there is now.
    pub revision: u64,
    /// A line for each type that changes.
    pub changes: Vec<String>,
    /// Of a dry run: what it would mean for the events that are there.
    pub effect: Option<Effect>,
}

/// Events that would say something else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effect {
    pub events: u64,
    /// Users who have any.
    pub users: u64,
    /// Whether all events were read: there is little time for it.
    pub is_complete: bool,
}

/// Time budget for scanning events in a dry run.
const SCAN: Duration = Duration::from_secs(15);
/// Maximum attempts at a change that conflicts because this node's catalog lags behind the coordinators'.
const ATTEMPTS: usize = 5;

impl Gateway {
    /// The newest schema that this node knows.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn schema(&self) -> Result<Arc<Schema>> {
        self.admit("get_schema", async { Ok(self.known_schema()) }).await
    }

    pub(crate) fn known_schema(&self) -> Arc<Schema> {
        self.shared.route.catalog.borrow().schema.clone()
    }

    /// Replaces the schema, at once for all that is read from now on; or with `is_dry_run` only tells what would come of it.
    ///
    /// # Errors
    /// `Invalid` naming the field; `Conflict` where the form names another revision than there is.
    pub async fn apply_schema(&self, form: Form, is_dry_run: bool) -> Result<SchemaChange> {
        match is_dry_run {
            true => self.admit("try_schema", self.try_schema(form)).await,
            false => self.admit_write("apply_schema", self.set_schema(form)).await,
        }
    }

    async fn set_schema(&self, form: Form) -> Result<SchemaChange> {
        let (named, wanted) = (form.revision, form.schema()?);
        let deadline = self.write_deadline();
        for attempt in 1.. {
            let old = self.known_schema();
            let schema = Schema { revision: named.unwrap_or(old.revision), ..wanted.clone() };
            match self.shared.coordinators.call(Ask::SetSchema(schema), deadline).await {
                Ok(Told::Revision(revision)) => {
                    self.wait_catalog(SEEN, |catalog| catalog.schema.revision >= revision).await;
                    return Ok(SchemaChange { revision, changes: old.changes(&wanted), effect: None });
                }
                Ok(_) => return Err(unfitting()),
                // Somebody else's change is on its way to this node, and the client wants to replace whichever there is.
                Err(error) if error.kind == Kind::Conflict && named.is_none() && attempt < ATTEMPTS => {
                    self.wait_catalog(SEEN, |catalog| catalog.schema.revision > old.revision).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(unfitting())
    }

    async fn try_schema(&self, form: Form) -> Result<SchemaChange> {
        let (old, new) = (self.known_schema(), form.schema()?);
        let changes = old.changes(&new);
        let effect = match changes.is_empty() {
            true => Effect { is_complete: true, ..Effect::default() },
            false => self.effect(&old, &new).await?,
        };
        Ok(SchemaChange { revision: old.revision, changes, effect: Some(effect) })
    }

    /// Reads every event, as far as there is time. Those of a user come one after the other.
    async fn effect(&self, old: &Schema, new: &Schema) -> Result<Effect> {
        let (mut effect, mut last, deadline) = (Effect::default(), None::<UserId>, Deadline::after(SCAN));
        let mut pages = self.export_events(None, ReadAt::Latest).await?;
        loop {
            match deadline.bound("reading events", async { Ok(pages.next().await) }).await {
                Ok(None) => return Ok(Effect { is_complete: true, ..effect }),
                Ok(Some(Ok(events))) => {
                    for event in events.into_iter().filter(|event| says(old, event) != says(new, event)) {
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
pub(crate) fn new_values(changes: &BTreeMap<String, Option<String>>) -> impl Iterator<Item = (&String, &String)> {
    changes.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)))
}

/// Everything that a schema makes of an event.
fn says(schema: &Schema, event: &Event) -> (f32, Hides, bool) {
    let declared = schema.types.get(&*event.event_type);
    let hides = declared.map_or(Hides::Never, |declared| declared.hides(event.value));
    let is_popular = schema.counts_as_popular(&event.event_type, event.value);
    (schema.word(&event.event_type, event.value), hides, is_popular)
}
