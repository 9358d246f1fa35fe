//! The cluster's register of imports, and the events of one of them as a source.

use crate::client::{CallRetryPolicy, ClusterClient, GrpcClient, to_cli_error};
use crate::commands::export::next_page;
use crate::error::Result;
use crate::import::report::ImportReport;
use crate::output;
use docent_ingest::IngestError;
use docent_ingest::row::{ImportSource, SourceRow};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::Error;
use docent_types::import::MAX_SOURCE_BYTES;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tonic::Streaming;

/// Enters an import, or what became of a known one.
pub async fn record_import(cluster: &ClusterClient, import: v1::Import) -> Result<v1::Import, Error> {
    // Where the answer to a new one was lost, an entry without an end may be left.
    let call = |mut client: GrpcClient| {
        let import = import.clone();
        async move { client.record_import(import).await }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await
}

/// The newest imports, by number.
pub async fn list_imports(cluster: &ClusterClient) -> Result<Vec<v1::Import>, Error> {
    let call = |mut client: GrpcClient| async move { client.list_imports(v1::ListImportsRequest {}).await };
    Ok(cluster.call(CallRetryPolicy::Idempotent, call).await?.imports)
}

/// The entry of an import that is under way. It is made with the first batch of events or items: a mistyped command
/// leaves none.
pub struct ActiveImport<'a> {
    cluster: &'a ClusterClient,
    source: String,
    /// `None` where it could not be made: coordinators may be away, and events come in all the same.
    import: OnceCell<Option<v1::Import>>,
}

impl<'a> ActiveImport<'a> {
    /// Of an import from `source`, the command and its files.
    pub fn new(cluster: &'a ClusterClient, source: &str) -> ActiveImport<'a> {
        let fits = (0..=MAX_SOURCE_BYTES.min(source.len())).rev().find(|&end| source.is_char_boundary(end));
        ActiveImport { cluster, source: source[..fits.unwrap_or(0)].to_owned(), import: OnceCell::new() }
    }

    /// Finds the newest earlier import from the same source that has not been undone.
    pub async fn find_earlier(&self) -> Result<Option<v1::Import>, Error> {
        let imports = list_imports(self.cluster).await?;
        Ok(imports.into_iter().rfind(|import| import.source == self.source && import.undone_ms.is_none()))
    }

    /// The import's number, 0 where it has none.
    pub async fn number(&self) -> u32 {
        self.import.get_or_init(|| self.register()).await.as_ref().map_or(0, |import| import.number)
    }

    async fn register(&self) -> Option<v1::Import> {
        let (source, started_ms) = (self.source.clone(), SystemClock::default().now_ms());
        let made = record_import(self.cluster, v1::Import { source, started_ms, ..v1::Import::default() }).await;
        let why = |error: &Error| {
            let message = &error.message;
            output::print_note(format!(
                "this import has no number ({message}): --undo with the same file takes back events, \
                 but changes to items cannot be undone"
            ));
        };
        made.inspect_err(why).ok()
    }

    /// Enters the end, or says how to take back what came in where it broke off. Gives the number where the import
    /// brought anything.
    pub async fn finish(&self, report: &ImportReport, is_complete: bool) -> Option<u32> {
        let import = self.import.get().cloned().flatten()?;
        let (number, counts) = (import.number, report.undoable_counts());
        if !is_complete {
            output::print_note(format!(
                "this was import {number}; `docent imports undo {number}` takes back what was imported"
            ));
            return None;
        }
        let (accepted, duplicate, rejected) = (counts.accepted, counts.duplicate, counts.rejected);
        let finished_ms = Some(SystemClock::default().now_ms());
        let import = v1::Import { finished_ms, accepted, duplicate, rejected, ..import };
        if let Err(error) = record_import(self.cluster, import).await {
            output::print_note(format!(
                "`docent imports list` will show import {number} as not ended: {}",
                error.message
            ));
        }
        (accepted > 0).then_some(number)
    }
}

/// The events that the cluster has of an import.
pub struct ImportedEventSource {
    name: String,
    stream: Streaming<v1::EventPage>,
    page: std::vec::IntoIter<v1::Event>,
    /// Used to block on the stream, because sources are read on a dedicated thread.
    runtime: Handle,
    read_count: u64,
    total: u64,
}

impl ImportedEventSource {
    /// Events of import `number`, about `total` of them.
    pub async fn open(cluster: &ClusterClient, number: u32, total: u64) -> Result<ImportedEventSource> {
        let call = |mut client: GrpcClient| async move {
            client.export_events(v1::ExportEventsRequest { import: number, snapshot: None }).await
        };
        let stream = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(to_cli_error)?;
        let (name, page) = (format!("import {number}"), Vec::new().into_iter());
        Ok(ImportedEventSource { name, stream, page, runtime: Handle::current(), read_count: 0, total })
    }
}

impl ImportSource for ImportedEventSource {
    type Record = v1::Event;

    fn name(&self) -> &str {
        &self.name
    }

    fn total_size(&self) -> u64 {
        self.total
    }

    fn position(&self) -> u64 {
        self.read_count
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<v1::Event>>, IngestError> {
        loop {
            if let Some(event) = self.page.next() {
                self.read_count += 1;
                return Ok(Some(SourceRow { line: self.read_count, record: Ok(event) }));
            }
            match self.runtime.block_on(next_page(&mut self.stream)) {
                Ok(Some(page)) => self.page = page.events.into_iter(),
                Ok(None) => return Ok(None),
                Err(error) => {
                    let error = error.with_hint("some events may be left: run the command again");
                    return Err(IngestError::External(Box::new(error)));
                }
            }
        }
    }
}
