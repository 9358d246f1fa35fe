//! `docent export stored-recommendations`: the lists that users were served, for analysis and off-policy evaluation.

use super::{ExportSource, for_each_page};
use crate::error::Result;
use crate::generate::event_writer::{EventFileFormat, format_csv_time, quote_csv_field};
use crate::json_lines::write_line;
use crate::output_file::OutputFile;
use crate::{http_types, schema};
use docent_api::recommendation_store::{Impression, StoredRecommendation};
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_types::schema::Schema;

const CSV_HEADER: &str = "user_id,recommendation_id,timestamp,version,scenario,shown,\
                          item_id,position,probability,clicked,purchased,event_types";

/// One list with its user, which is a line in JSON Lines.
#[derive(serde::Serialize)]
struct ServedList<'a> {
    user_id: &'a str,
    #[serde(flatten)]
    recommendation: StoredRecommendation,
}

/// Writes all stored recommendations, and returns the number of lines without the header.
pub(super) async fn export(source: ExportSource<'_>, format: EventFileFormat, target: &mut OutputFile) -> Result<u64> {
    let schema = schema::fetch(source.cluster).await?.into_schema()?;
    let stream = source.cluster.call_idempotent(GrpcClient::export_stored_recommendations, source.request()).await?;
    if format == EventFileFormat::Csv {
        target.write(|out| writeln!(out, "{CSV_HEADER}"))?;
    }
    for_each_page(stream, |page: v1::StoredRecommendationPage| {
        let mut line_count = 0;
        for stored in &page.recommendations {
            let list = ServedList { user_id: &page.user_id, recommendation: http_types::stored_recommendation(stored) };
            match format {
                EventFileFormat::Jsonl => {
                    target.write(|out| write_line(out, &list))?;
                    line_count += 1;
                }
                EventFileFormat::Csv => {
                    for item in &list.recommendation.items {
                        target.write(|out| writeln!(out, "{}", format_csv_record(&list, item, &schema)))?;
                        line_count += 1;
                    }
                }
            }
        }
        Ok(line_count)
    })
    .await
}

/// Formats one item of a list, with the columns of [`CSV_HEADER`].
fn format_csv_record(list: &ServedList<'_>, item: &Impression, schema: &Schema) -> String {
    let recommendation = &list.recommendation;
    let is_clicked = item.events.iter().any(|event| schema.signal(&event.event_type, event.value) > 0.0);
    let is_purchased = item.events.iter().any(|event| schema.is_purchase(&event.event_type));
    let event_types: Vec<&str> = item.events.iter().map(|event| event.event_type.as_str()).collect();
    let fields = [
        list.user_id.to_owned(),
        recommendation.recommendation_id.clone(),
        format_csv_time(recommendation.timestamp_ms),
        recommendation.version.to_string(),
        recommendation.scenario.clone().unwrap_or_default(),
        recommendation.shown.to_string(),
        item.item_id.clone(),
        item.position.to_string(),
        item.probability.map(|probability| probability.to_string()).unwrap_or_default(),
        is_clicked.to_string(),
        is_purchased.to_string(),
        event_types.join("|"),
    ];
    fields.each_ref().map(|field| quote_csv_field(field)).join(",")
}
