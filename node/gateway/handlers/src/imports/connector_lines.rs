//! Lets a database connector compare its stored lines with its source, without the permission to read events.

use super::ImportHandlers;
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::events::{EventIngester, EventInput};
use docent_gateway::data::export::{ExportReadPoint, PageStream, ShardExporter, unexpected_page_error};
use docent_gateway::identity::pseudonyms::IdTranslator;
use docent_proto::internal::shard::{ExportKind, ExportPage};
use docent_proto::v1;
use docent_security::pseudonym::IdKind;
use docent_types::connector_mark::MAX_REMOVED_LINES;
use docent_types::event::Event;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::order_line::{Removal, Revision};
use docent_types::{Error, Keyspace, Result};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;

impl<'a> ImportHandlers<'a> {
    /// Removes the connector's lines that have one of `removed_keys`, whoever owns them, and streams its other lines.
    ///
    /// # Errors
    /// `Invalid` for too many keys; `Overloaded` if too many exports are running. Errors from the shards appear in the
    /// stream, and the call can then be repeated.
    pub fn scan_connector_lines(
        self,
        connector_id: u64,
        removed_keys: Vec<u64>,
    ) -> BoxFuture<'a, Result<PageStream<Vec<v1::ConnectorLine>>>> {
        Box::pin(async move {
            if removed_keys.len() > MAX_REMOVED_LINES {
                let message = format!("removed_keys may have at most {MAX_REMOVED_LINES} entries");
                return Err(Error::invalid("removed_keys", message));
            }
            let removed_keys = Arc::new(BTreeSet::from_iter(removed_keys));
            let kind = ExportKind::Events { import: None };
            let pages = ShardExporter::new(self.gateway)
                .export_keyspace(Operation::ScanConnectorLines, Keyspace::Users, kind, ExportReadPoint::Latest)
                .await?;
            let gateway = self.gateway.clone();
            let lines =
                pages.and_then(move |page| scan_page(gateway.clone(), page, connector_id, removed_keys.clone()));
            Ok(lines.boxed())
        })
    }
}

async fn scan_page(
    gateway: Gateway,
    page: ExportPage,
    connector_id: u64,
    removed_keys: Arc<BTreeSet<u64>>,
) -> Result<Vec<v1::ConnectorLine>> {
    let ExportPage::Events(events) = page else { return Err(unexpected_page_error()) };
    let mut ids = gateway.id_translator();
    let mut lines = Vec::new();
    let mut removals = Vec::new();
    for event in events {
        let Some(mark) = event.revision().and_then(Revision::connector_mark) else { continue };
        if mark.connector_id != connector_id || event.has_browser_mark() {
            continue;
        }
        if removed_keys.contains(&mark.line_key) {
            removals.push(to_removal(event, &mut ids)?);
        } else {
            lines.push(v1::ConnectorLine { key: mark.line_key, time_ms: event.line_time_ms() });
        }
    }
    for batch in removals.chunks(MAX_BATCH_SIZE) {
        let response = EventIngester::new(&gateway).ingest_events(batch.to_vec(), true).await?;
        if let Some(error) = response.results.iter().find_map(|result| result.outcome.error()) {
            return Err(error.clone());
        }
    }
    Ok(lines)
}

/// Returns what a client would send to remove a stored line. Unlike a deletion, that lets the line come back.
fn to_removal(mut event: Event, ids: &mut IdTranslator) -> Result<EventInput> {
    event.kind.change_order(|line| line.removal = Some(Removal::Deleted));
    event.present_source();
    Ok(EventInput {
        event_id: Some(ids.reveal(IdKind::Event, event.event_id.as_str())?),
        user_id: ids.reveal(IdKind::User, event.user_id.as_str())?,
        item_id: event.item_id.to_string(),
        event_type: Some(event.event_type.to_string()),
        timestamp_ms: Some(event.timestamp_ms),
        session_id: event.session_id.as_deref().map(|stored| ids.reveal(IdKind::Session, stored)).transpose()?,
        context: event.context,
        ..EventInput::default()
    })
}
