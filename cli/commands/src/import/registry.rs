//! The client side of the cluster's import registry.

use crate::error::Result;
use crate::import::connector_health;
use crate::import::report::ImportReport;
use crate::output;
use docent_api::imports::ImportCounts;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::declarations::{add_declarations, add_event_types};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::Error;
use docent_types::import::{ImportEntry, MAX_SOURCE_BYTES};
use docent_types::schema::Schema;
use std::collections::BTreeMap;
use tokio::sync::{Mutex, OnceCell};

pub use docent_types::import::CONNECTOR_SOURCE_PREFIX;

/// Adds an import to the registry or updates its entry, and returns the entry with its number.
pub async fn record_import(cluster: &ClusterClient, import: v1::Import) -> Result<v1::Import, Error> {
    // If the response to a new entry is lost, the retry leaves an unfinished entry behind, which is harmless.
    cluster.call_idempotent(GrpcClient::record_import, import).await
}

/// Returns the most recent imports, ordered by number.
pub async fn list_imports(cluster: &ClusterClient) -> Result<Vec<v1::Import>, Error> {
    Ok(cluster.call_idempotent(GrpcClient::list_imports, v1::ListImportsRequest {}).await?.imports)
}

/// Returns the newest entry of each database connector, unless that has been undone.
pub async fn list_connectors(cluster: &ClusterClient) -> Result<Vec<v1::Import>, Error> {
    let mut newest_by_source = BTreeMap::new();
    for import in list_imports(cluster).await? {
        if import.source.starts_with(CONNECTOR_SOURCE_PREFIX) {
            newest_by_source.insert(import.source.clone(), import);
        }
    }
    Ok(newest_by_source.into_values().filter(|import| import.undone_ms.is_none()).collect())
}

/// Takes the entry of the database connector that reports under `name` out of the status.
pub async fn retire_connector(cluster: &ClusterClient, name: &str) -> Result<(), Error> {
    for entry in list_connectors(cluster).await? {
        if connector_name(&entry.source) == name {
            record_import(cluster, v1::Import { undone_ms: Some(SystemClock::default().now_ms()), ..entry }).await?;
        }
    }
    Ok(())
}

/// Returns the name under which the database connector with this `source` reports its condition.
pub fn connector_name(source: &str) -> &str {
    source.trim_start_matches("connect ")
}

/// The registry entry of a running import. It is created with the first batch of events or items, so that a mistyped
/// command leaves no entry.
pub struct ActiveImport<'a> {
    cluster: &'a ClusterClient,
    source: String,
    /// Holds `None` if registration failed. The import continues, because events do not need the coordinators.
    number: OnceCell<Option<u32>>,
    entry: Mutex<ImportEntry>,
}

impl<'a> ActiveImport<'a> {
    /// Prepares an entry without registering it. `source` describes the command and its files.
    pub fn new(cluster: &'a ClusterClient, source: &str) -> ActiveImport<'a> {
        let source = source[..source.floor_char_boundary(MAX_SOURCE_BYTES)].to_owned();
        let entry = Mutex::new(ImportEntry { source: source.clone(), ..ImportEntry::default() });
        ActiveImport { cluster, source, number: OnceCell::new(), entry }
    }

    /// Finds the newest earlier import from the same source that has not been undone.
    pub async fn find_earlier(&self) -> Result<Option<v1::Import>, Error> {
        let imports = list_imports(self.cluster).await?;
        Ok(imports.into_iter().rfind(|import| import.source == self.source && import.undone_ms.is_none()))
    }

    /// Returns the import's number, registering it on the first call. Returns 0 if registration failed.
    pub async fn number(&self) -> u32 {
        self.number.get_or_init(|| self.register()).await.unwrap_or(0)
    }

    /// Records that the import has changed the schema from `old` to `new`, so that an undo can restore it.
    pub async fn record_declarations(&self, old: &Schema, new: &Schema) {
        self.change_entry(|entry| add_declarations(&mut entry.declarations, old, new)).await;
        let has_declarations = !self.entry.lock().await.declarations.is_empty();
        if has_declarations {
            self.number().await;
        }
    }

    /// Records the types of the import's events, so that undoing an earlier import keeps their declarations.
    pub async fn record_event_types(&self, names: &[&str]) {
        self.change_entry(|entry| add_event_types(&mut entry.event_types, names.iter().copied())).await;
    }

    async fn change_entry(&self, change: impl FnOnce(&mut ImportEntry)) {
        let mut entry = self.entry.lock().await;
        let earlier = entry.clone();
        change(&mut entry);
        if entry.number != 0 && *entry != earlier {
            // `finish` sends the entry again, and reports a failure.
            let _ = record_import(self.cluster, entry.clone().into()).await;
        }
    }

    async fn register(&self) -> Option<u32> {
        let mut entry = self.entry.lock().await;
        entry.started_ms = SystemClock::default().now_ms();
        match record_import(self.cluster, entry.clone().into()).await {
            Ok(registered) => {
                entry.number = registered.number;
                Some(registered.number)
            }
            // The first batch fails in the same way, and reports it.
            Err(error) if docent_client::is_tls_misconfigured(&error) => None,
            Err(error) => {
                output::print_note(format!("this import has no number, so it cannot be undone: {}", error.message));
                None
            }
        }
    }

    /// Records the import's final counts or, if it failed, prints how to undo it. Returns its number if it completed
    /// and any record was accepted.
    pub async fn finish(&self, report: &ImportReport, is_complete: bool) -> Option<u32> {
        let number = self.number.get().copied().flatten()?;
        let import = v1::Import::from(self.entry.lock().await.clone());
        if !is_complete {
            output::print_note(format!(
                "this was import {number}; `docent imports undo {number}` removes what was imported"
            ));
            return None;
        }
        let ImportCounts { accepted, duplicate, rejected, .. } = report.undoable_counts();
        let finished_ms = Some(SystemClock::default().now_ms());
        let import = v1::Import { finished_ms, accepted, duplicate, rejected, ..import };
        if let Err(error) = record_import(self.cluster, import).await {
            output::print_note(format!(
                "`docent imports list` will show import {number} as unfinished: {}",
                error.message
            ));
        }
        let is_all_rejected = rejected > 0 && accepted + duplicate == 0;
        if !is_all_rejected {
            connector_health::report_run(self.cluster, &connector_health::import_name(&self.source)).await;
        }
        (accepted > 0).then_some(number)
    }
}
