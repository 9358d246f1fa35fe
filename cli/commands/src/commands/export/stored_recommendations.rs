//! `docent export stored-recommendations`: the lists that users were served, for analysis and off-policy evaluation.

use super::record_writer::{RecordWriter, TableFormat, WrittenCount};
use super::{ExportSource, parquet_tables, write_pages};
use crate::error::Result;
use crate::generate::event_writer::{format_csv_id, format_csv_time};
use crate::http_types;
use crate::json_lines::write_line;
use crate::output_file::OutputFile;
use docent_api::recommendation_store::StoredRecommendation;
use docent_backup::schema;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_types::schema::Schema;

const CSV_HEADER: &str = "user_id,recommendation_id,timestamp,version,scenario,shown,\
                          item_id,position,probability,clicked,purchased,event_types";

/// One list with its user, which is a line in JSON Lines.
#[derive(serde::Serialize)]
struct ServedList {
    user_id: String,
    #[serde(flatten)]
    recommendation: StoredRecommendation,
}

/// One item of a list with its outcome, which is a row in CSV and Parquet.
pub(super) struct ServedItem {
    pub(super) user_id: String,
    pub(super) recommendation_id: String,
    pub(super) timestamp_ms: i64,
    pub(super) version: u64,
    pub(super) scenario: Option<String>,
    pub(super) is_shown: bool,
    pub(super) item_id: String,
    pub(super) position: u32,
    pub(super) probability: Option<f32>,
    pub(super) is_clicked: bool,
    pub(super) is_purchased: bool,
    pub(super) event_types: Vec<String>,
}

/// Writes all stored recommendations, and returns the number of lines or rows, without the header.
pub(super) async fn export(
    source: ExportSource<'_>,
    format: TableFormat,
    target: &mut OutputFile,
) -> Result<WrittenCount> {
    let schema = schema::fetch(source.cluster).await?.into_schema()?;
    let stream = source.cluster.call_idempotent(GrpcClient::export_stored_recommendations, source.request()).await?;
    let writer = match format {
        TableFormat::Jsonl => {
            let writer = RecordWriter::lines(target, |out, list| write_line(out, list));
            return write_pages(stream, writer, |page| Ok(served_lists(&page))).await;
        }
        TableFormat::Csv => {
            target.write(|out| writeln!(out, "{CSV_HEADER}"))?;
            RecordWriter::lines(target, |out, item| writeln!(out, "{}", format_csv_record(item)))
        }
        TableFormat::Parquet => RecordWriter::parquet(target, parquet_tables::served_item_columns())?,
    };
    write_pages(stream, writer, |page| {
        Ok(served_lists(&page).iter().flat_map(|list| served_items(list, &schema)).collect())
    })
    .await
}

fn served_lists(page: &v1::StoredRecommendationPage) -> Vec<ServedList> {
    let recommendations = page.recommendations.iter().map(http_types::stored_recommendation);
    recommendations.map(|recommendation| ServedList { user_id: page.user_id.clone(), recommendation }).collect()
}

fn served_items(list: &ServedList, schema: &Schema) -> Vec<ServedItem> {
    let recommendation = &list.recommendation;
    let items = recommendation.items.iter().map(|item| ServedItem {
        user_id: list.user_id.clone(),
        recommendation_id: recommendation.recommendation_id.clone(),
        timestamp_ms: recommendation.timestamp_ms,
        version: recommendation.version,
        scenario: recommendation.scenario.clone(),
        is_shown: recommendation.shown,
        item_id: item.item_id.clone(),
        position: item.position,
        probability: item.probability,
        is_clicked: item.events.iter().any(|event| schema.signal(&event.event_type, event.value) > 0.0),
        is_purchased: item.events.iter().any(|event| schema.is_purchase(&event.event_type)),
        event_types: item.events.iter().map(|event| event.event_type.clone()).collect(),
    });
    items.collect()
}

/// Formats one item of a list, with the columns of [`CSV_HEADER`].
fn format_csv_record(item: &ServedItem) -> String {
    let fields = [
        item.user_id.clone(),
        item.recommendation_id.clone(),
        format_csv_time(item.timestamp_ms),
        item.version.to_string(),
        item.scenario.clone().unwrap_or_default(),
        item.is_shown.to_string(),
        item.item_id.clone(),
        item.position.to_string(),
        item.probability.map(|probability| probability.to_string()).unwrap_or_default(),
        item.is_clicked.to_string(),
        item.is_purchased.to_string(),
        item.event_types.join("|"),
    ];
    fields.each_ref().map(|field| format_csv_id(field)).join(",")
}
