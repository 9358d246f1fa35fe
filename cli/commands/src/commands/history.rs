//! `docent users history`: the recommendations that were stored for a user.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;

/// Arguments of `docent users history`.
#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// Number of recommendations, newest first: 1 to 100 [default: 20]
    #[arg(short)]
    n: Option<u32>,
}

/// Prints a user's stored recommendations, with one row for each impression.
pub async fn run_history(flags: &GlobalFlags, cluster: &ClusterClient, args: &HistoryArgs) -> Result<()> {
    let request = v1::GetRecommendationHistoryRequest { user_id: args.user.clone(), n: args.n };
    let recommendations =
        cluster.call_idempotent(GrpcClient::get_recommendation_history, request).await?.recommendations;
    if flags.is_json() {
        output::print_json(&http_types::recommendation_history(&recommendations));
        return Ok(());
    }
    let rows = recommendations
        .iter()
        .flat_map(|recommendation| recommendation.items.iter().map(move |item| impression_row(recommendation, item)));
    let header = ["time", "version", "scenario", "position", "item", "probability", "events"];
    output::print_table(&header, &["version", "position", "probability"], rows);
    Ok(())
}

fn impression_row(recommendation: &v1::StoredRecommendation, item: &v1::Impression) -> Vec<String> {
    vec![
        output::format_time(recommendation.timestamp_ms),
        recommendation.version.to_string(),
        recommendation.scenario().to_owned(),
        item.position.to_string(),
        item.item_id.clone(),
        item.probability.map(|probability| format!("{probability:.4}")).unwrap_or_default(),
        item.events.iter().map(|event| event.r#type.as_str()).collect::<Vec<_>>().join(", "),
    ]
}
