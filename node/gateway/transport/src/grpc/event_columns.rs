//! Serves `IngestEventColumns`.

use super::convert::encode_warning;
use docent_gateway::Gateway;
use docent_gateway::data::events::{EventIngester, IngestResponse};
use docent_proto::event_columns::{EventColumns, OUTCOME_NAMES};
use docent_proto::v1;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Keyspace, Result};

pub(super) async fn ingest(
    gateway: &Gateway,
    request: v1::IngestEventColumnsRequest,
) -> Result<v1::IngestEventColumnsResponse> {
    let columns = EventColumns::new(&request)?;
    // The request's own reservation does not cover the repetitions of its texts.
    let reservation = gateway.memory_budget().reserve(columns.decoded_bytes(), gateway.write_deadline()).await?;
    let inputs = columns.to_events();
    let (batch_key, is_export) = (request.batch_key, request.is_export);
    drop(request);

    let mut ingester = EventIngester::new(gateway);
    let mut remembering_shards = 0;
    if batch_key != 0 {
        ingester = ingester.with_batch_key(batch_key);
        if gateway.newest_metadata().supports(Feature::EventBlocks) {
            remembering_shards = gateway.metadata_view()?.shards(Keyspace::Users).len() as u32;
        }
    }
    let response =
        if is_export { ingester.import_events(inputs).await? } else { ingester.ingest_events(inputs, true).await? };
    drop(reservation);
    encode_response(response, remembering_shards)
}

fn encode_response(response: IngestResponse, remembering_shards: u32) -> Result<v1::IngestEventColumnsResponse> {
    let mut outcomes = Vec::with_capacity(response.results.len());
    let mut errors = Vec::new();
    for (index, result) in response.results.iter().enumerate() {
        let name = result.outcome.name();
        let Some(code) = OUTCOME_NAMES.iter().position(|known| *known == name) else {
            return Err(Error::new(ErrorKind::Internal, format!("the outcome {name} has no code")));
        };
        outcomes.push(code as u8);
        if let Some(error) = result.outcome.error() {
            errors.push(v1::EventError { index: index as u32, error: Some(error.clone().into()) });
        }
    }
    let warnings = response.warnings.into_iter().map(encode_warning).collect();
    Ok(v1::IngestEventColumnsResponse { outcomes: outcomes.into(), errors, warnings, remembering_shards })
}
