//! `docent users export`: writes everything that is stored about a person as one JSON document.

use crate::error::Result;
use crate::output_file::OutputFile;
use crate::path_arguments::LocationParser;
use crate::{http_types, output};
use docent_api::events::Event;
use docent_api::experiments::ExperimentRef;
use docent_api::user_export::{ExportedEnrollment, ExportedErasure, ExportedMerge, ExportedUserVector};
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::escaping::to_escaped_json;
use docent_object_storage::Location;
use docent_proto::v1;
use docent_types::schema::AttributeTypes;
use docent_types::user::Consent;
use serde::Serialize;
use std::io::{self, Write};

/// Arguments of `docent users export`.
#[derive(Debug, clap::Args)]
pub struct UserExportArgs {
    /// Any of the person's ids
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// File or s3:// URL to write, which appears only when it is complete [default: stdout]
    #[arg(long, value_name = "FILE", value_parser = LocationParser)]
    out: Option<Location>,
}

/// Fetches the export and writes it page by page, so that its size does not matter. After a failure, the document on
/// stdout is not valid JSON and cannot be mistaken for a complete one.
pub(super) async fn run(cluster: &ClusterClient, args: &UserExportArgs) -> Result<()> {
    let types = schema::fetch_attribute_types(cluster).await?.users;
    let mut page = fetch_page(cluster, &args.user, String::new()).await?;
    let mut file = OutputFile::open(args.out.as_ref())?;
    file.write(|out| write_records(out, &page, &types))?;

    let mut event_count = 0;
    loop {
        for event in &page.events {
            file.write(|out| write_event(out, event, event_count == 0))?;
            event_count += 1;
        }
        if page.next_cursor.is_empty() {
            break;
        }
        page = fetch_page(cluster, &args.user, page.next_cursor).await?;
    }
    file.write(|out| writeln!(out, "\n  ]\n}}"))?;
    file.finish()?;

    if let Some(path) = &args.out {
        output::print_note(format!("wrote {path}, with {}", output::pluralize(event_count, "event")));
    }
    Ok(())
}

async fn fetch_page(cluster: &ClusterClient, user: &str, cursor: String) -> Result<v1::UserExport> {
    let request = v1::ExportUserRequest { user_id: user.to_owned(), cursor };
    Ok(cluster.call_idempotent(GrpcClient::export_user, request).await?)
}

/// Writes the document up to the start of its list of events.
fn write_records(out: &mut dyn Write, page: &v1::UserExport, types: &AttributeTypes) -> io::Result<()> {
    let merges = page.merges.iter().map(|merge| ExportedMerge {
        user_id: merge.user_id.clone(),
        events: merge.events,
        not_collected: merge.not_collected,
        attributes_dropped: merge.attributes_dropped,
    });
    let erasures = page.erasures.iter().map(|erasure| ExportedErasure {
        user_id: erasure.user_id.clone(),
        erased_ms: erasure.erased_ms,
        consent: erasure.consent.map(Consent::from).unwrap_or_default().into(),
        event_id_hashes: erasure.event_id_hashes,
    });
    let enrollments = page.enrollments.iter().map(|enrollment| ExportedEnrollment {
        experiment: enrollment.experiment.clone().map(|v1::ExperimentRef { name, arm }| ExperimentRef { name, arm }),
        enrolled_ms: enrollment.enrolled_ms,
        earlier_clicks: enrollment.earlier_clicks,
        earlier_purchases: enrollment.earlier_purchases,
        earlier_revenue: enrollment.earlier_revenue,
    });
    let vectors =
        page.vectors.iter().map(|row| ExportedUserVector { vector_set: row.vector_set, vector: row.vector.clone() });
    writeln!(out, "{{")?;
    write_field(out, "user", &page.user.as_ref().map(|user| http_types::user(user, types)))?;
    write_field(out, "merges", &merges.collect::<Vec<_>>())?;
    write_field(out, "erasures", &erasures.collect::<Vec<_>>())?;
    write_field(out, "recommendations", &http_types::recommendation_history(&page.recommendations).recommendations)?;
    write_field(out, "enrollments", &enrollments.collect::<Vec<_>>())?;
    write_field(out, "vectors", &vectors.collect::<Vec<_>>())?;
    write!(out, "  \"events\": [")
}

fn write_field(out: &mut dyn Write, name: &str, value: &impl Serialize) -> io::Result<()> {
    writeln!(out, "  \"{name}\": {},", to_escaped_json(value)?)
}

fn write_event(out: &mut dyn Write, event: &v1::Event, is_first: bool) -> io::Result<()> {
    let import = (event.import != 0).then_some(u64::from(event.import));
    let separator = if is_first { "" } else { "," };
    write!(out, "{separator}\n    {}", to_escaped_json(&Event { import, ..http_types::event(event) })?)
}
