//! `docent export examples`: writes the ranker's training examples as Parquet, with a row for each candidate.

use super::ExportSource;
use super::record_writer::{RecordWriter, WrittenCount};
use crate::commands::train::{start_job, tolerate_transient_error, wait_for_job};
use crate::error::Result;
use crate::output::{self, ProgressReporter};
use crate::output_file::OutputFile;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::parquet::writer::Column;
use docent_ingest::parquet::writer::ColumnValue::{FloatAt, Integer, Text, Timestamp};
use docent_proto::v1;
use docent_types::ranker_examples::KEEP_EXAMPLES_KEY;
use docent_types::training::{RawSettings, SettingValue};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// One candidate of a group.
struct ExampleRow {
    group: Arc<v1::ExampleGroup>,
    index: usize,
}

impl ExampleRow {
    fn features(&self) -> &[f32] {
        let width = self.group.features.len() / self.group.item_ids.len();
        &self.group.features[self.index * width..][..width]
    }
}

fn columns(feature_names: &[String]) -> Vec<Column<ExampleRow>> {
    let mut columns: Vec<Column<ExampleRow>> = vec![
        Column::new("group", Integer(|row| i64::try_from(row.group.group).ok())),
        Column::new("user_id", Text(|row| Some(&row.group.user_id))),
        Column::new("item_id", Text(|row| Some(&row.group.item_ids[row.index]))),
        Column::new("timestamp", Timestamp(|row| Some(row.group.timestamp_ms))),
        Column::new("split", Text(|row| Some(&row.group.split))),
        Column::new("kind", Text(|row| Some(&row.group.kind))),
        Column::new("position", Integer(|row| row.group.positions.get(row.index).copied().map(i64::from))),
        Column::new("label", Integer(|row| row.group.labels.get(row.index).copied().map(i64::from))),
    ];
    for (index, name) in feature_names.iter().enumerate() {
        columns.push(Column::new(name, FloatAt(ExampleRow::features, index)));
    }
    columns
}

/// Writes the examples of `job`, or else of a new job, once it has succeeded.
pub(super) async fn export(
    source: ExportSource<'_>,
    job: Option<u64>,
    target: &mut OutputFile,
) -> Result<WrittenCount> {
    let job = match job {
        Some(job) => job,
        None => start_example_job(source.cluster).await?,
    };
    wait_for_job(source.cluster, job).await?;

    let mut page = fetch_page(source, job, String::new()).await?;
    let mut writer = RecordWriter::parquet(target, columns(&page.feature_names))?;
    let mut progress = ProgressReporter::new("exporting", 100);
    let mut omitted_groups = 0;
    loop {
        for group in page.groups.into_iter().map(Arc::new) {
            for index in 0..group.item_ids.len() {
                writer.write(&ExampleRow { group: group.clone(), index })?;
            }
        }
        progress.update((100.0 * page.progress) as u64, writer.written().to_string());
        omitted_groups += u64::from(page.omitted_groups);
        if page.next_cursor.is_empty() {
            break;
        }
        page = fetch_page(source, job, page.next_cursor).await?;
    }
    if omitted_groups > 0 {
        let groups = output::pluralize(omitted_groups, "group");
        output::print_note(format!("left out {groups} of users who have opted out, or were erased or merged"));
    }
    writer.finish()
}

async fn start_example_job(cluster: &ClusterClient) -> Result<u64> {
    let mut settings = RawSettings::default();
    settings.0.insert(KEEP_EXAMPLES_KEY.to_owned(), SettingValue::Flag(true));
    settings.0.insert("activate".to_owned(), SettingValue::Flag(false));
    let job = start_job(cluster, settings.into()).await?;
    output::print_note(format!("job {} computes the examples; its version will not go live", job.id));
    Ok(job.id)
}

/// Reads a page, and waits out elections and overload.
async fn fetch_page(source: ExportSource<'_>, job: u64, cursor: String) -> Result<v1::ExamplePage> {
    let request = v1::ExportExamplesRequest { job, cursor, pseudonymous: source.is_pseudonymous };
    let started_at = Instant::now();
    loop {
        match source.cluster.call_idempotent(GrpcClient::export_examples, request.clone()).await {
            Ok(page) => return Ok(page),
            Err(error) => tolerate_transient_error(error, started_at)?,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
