//! Replaces the schema, for a client or for an upload that declares an event type.

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::schema::Schema;
use docent_types::schema::orders::find_time_zone;
use docent_types::schema::spec::SchemaSpec;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result};

/// Maximum attempts at a change that conflicts because this node's copy of the schema is outdated.
const MAX_ATTEMPTS: usize = 5;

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

/// Returns `Invalid` if the new schema names another time zone, which this node does not know.
pub(crate) fn check_new_time_zone(old: &Schema, new: &Schema) -> Result<()> {
    if let Some(zone) = new.time_zone().filter(|zone| Some(*zone) != old.time_zone()) {
        find_time_zone(zone)?;
    }
    Ok(())
}

/// Sends a new schema to the coordinators.
#[derive(Clone, Copy)]
pub(crate) struct SchemaWriter<'a> {
    gateway: &'a Gateway,
}

impl<'a> SchemaWriter<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub(crate) fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    pub(crate) async fn set_schema(self, spec: SchemaSpec) -> Result<SchemaChangeResult> {
        let expected_revision = spec.revision;
        let deadline = self.gateway.write_deadline();
        let mut attempt = 1;
        loop {
            if let Some(revision) = expected_revision {
                self.wait_for_schema_revision(revision).await;
            }
            let old_schema = self.gateway.current_schema();
            let new_schema = spec.clone().into_replacement_of(&old_schema)?;
            // The permission below depends on the schema that is replaced, so that must be the one that this node has.
            if expected_revision.is_some_and(|revision| revision > old_schema.revision) {
                let message = format!("the schema has revision {} on this node; read it again", old_schema.revision);
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            if new_schema.changes_retention_of(&old_schema) {
                self.gateway.principal().authorize(Operation::ChangeRetention)?;
            }
            if let Some(field) = old_schema.changed_privacy_setting(&new_schema)
                && let Err(error) = self.gateway.principal().authorize(Operation::ChangePrivacySettings)
            {
                let message = format!("{field} is a privacy setting: {}", error.message);
                return Err(Error { message, field: Some(field), ..error });
            }
            for attribute_type in new_schema.attributes.items.values().chain(new_schema.attributes.users.values()) {
                self.gateway.newest_metadata().check_vector_limit(*attribute_type)?;
            }
            if new_schema.orders.is_some() {
                let subject = "time_zone, order_statuses or order_amounts";
                self.gateway.newest_metadata().require_format(Feature::TypedOrders.format(), subject)?;
            }
            check_new_time_zone(&old_schema, &new_schema)?;
            let schema = Schema { revision: expected_revision.unwrap_or(old_schema.revision), ..new_schema.clone() };
            match self.gateway.coordinators().call(CoordinatorRequest::SetSchema(schema), deadline).await {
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

    async fn wait_for_schema_revision(self, revision: u64) {
        self.gateway
            .wait_for_collection(METADATA_PROPAGATION_TIMEOUT, |collection| collection.schema.revision >= revision)
            .await;
    }
}
