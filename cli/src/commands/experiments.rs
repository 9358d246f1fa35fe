//! Commands for experiments: splits, stored recommendations and their outcomes.

use crate::error::Result;
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::http_types;
use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::ErrorKind;

/// Arguments of `docent models split`.
#[derive(Debug, clap::Args)]
pub struct SplitArgs {
    /// A staged version, or the previous live one, and its share of the users: 2=10%
    #[arg(value_name = "VERSION=PERCENT", value_parser = parse_split, required_unless_present = "end")]
    share: Option<v1::SetSplitRequest>,
    /// Return all users to the live version
    #[arg(long, conflicts_with = "share")]
    end: bool,
}

fn parse_split(text: &str) -> Result<v1::SetSplitRequest, &'static str> {
    const EXPECTED: &str = "expected a version and a whole percentage, such as 2=10%";
    let (version, percent) = text.strip_suffix('%').unwrap_or(text).split_once('=').ok_or(EXPECTED)?;
    Ok(v1::SetSplitRequest {
        version: version.parse().map_err(|_| EXPECTED)?,
        percent: percent.parse().map_err(|_| EXPECTED)?,
    })
}

/// Starts, changes or ends the split.
pub async fn run_split(flags: &GlobalFlags, cluster: &ClusterClient, args: &SplitArgs) -> Result<()> {
    if let Some(split) = args.share {
        cluster.call_idempotent(GrpcClient::set_split, split).await?;
        print_confirmation(flags, &format!("{}% of users get version {}", split.percent, split.version));
    } else {
        cluster.call_idempotent(GrpcClient::end_split, v1::EndSplitRequest {}).await?;
        print_confirmation(flags, "all users get the live version");
    }
    Ok(())
}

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

/// Fetches click and purchase rates. A failure only prints a note, because `docent models list` must keep working
/// during an outage.
pub async fn fetch_outcomes(cluster: &ClusterClient, models: &[v1::Model]) -> Option<v1::Outcomes> {
    let outcomes = cluster.call_at_most_once(GrpcClient::get_outcomes, v1::GetOutcomesRequest {}).await;
    // `Conflict` means that recommendations are not stored, which is worth a note only during a traffic split.
    if let Err(error) = &outcomes
        && (error.kind != ErrorKind::Conflict || models.iter().any(|model| model.split_percent.is_some()))
    {
        output::print_note(format!("clicks and purchases are not shown: {}", error.message));
    }
    outcomes.ok()
}

/// Prints the outcomes as a table.
pub fn print_outcomes(outcomes: &v1::Outcomes) {
    let rows = outcomes.groups.iter().map(|group| {
        vec![
            group.version.to_string(),
            group.scenario().to_owned(),
            output::format_count(group.users),
            output::format_count(group.impressions),
            format_rate(group.clicks),
            format_rate(group.purchases),
        ]
    });
    output::print_line(format!(
        "rates per impression since {}, with 95% intervals:",
        output::format_time(outcomes.since_ms)
    ));
    let header = ["version", "scenario", "users", "impressions", "clicks", "purchases"];
    output::print_table(&header, &["version", "users", "impressions"], rows);
}

fn format_rate(rate: Option<v1::Rate>) -> String {
    let v1::Rate { rate, low, high, .. } = rate.unwrap_or_default();
    format!("{:.3}% ({:.3} to {:.3})", 100.0 * rate, 100.0 * low, 100.0 * high)
}
