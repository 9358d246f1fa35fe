//! Commands for experiments: splits, stored recommendations and their outcomes.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::users::print_confirmation;
use crate::error::Result;
use crate::json::write;
use crate::output;
use docent_proto::v1;
use docent_types::ErrorKind;
use serde_json::{Value, json};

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
    let parsed = text.strip_suffix('%').unwrap_or(text).split_once('=').and_then(|(version, percent)| {
        Some(v1::SetSplitRequest { version: version.parse().ok()?, percent: percent.parse().ok()? })
    });
    parsed.ok_or("expected a version and a whole percentage, such as 2=10%")
}

/// Starts, changes or ends the split.
pub async fn run_split(shared: &GlobalFlags, cluster: &ClusterClient, args: &SplitArgs) -> Result<()> {
    let share = args.share;
    let call = |mut client: GrpcClient| async move {
        match share {
            Some(share) => client.set_split(share).await,
            None => client.end_split(v1::EndSplitRequest {}).await,
        }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    match share {
        Some(share) => {
            print_confirmation(shared, &format!("{}% of users get version {}", share.percent, share.version))
        }
        None => print_confirmation(shared, "all users get the live version"),
    }
    Ok(())
}

/// Arguments of `docent users history`.
#[derive(Debug, clap::Args)]
pub struct HistoryArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// Number of answers, newest first: 1 to 100 [default: 20]
    #[arg(short)]
    n: Option<u32>,
}

/// Prints a user's stored answers, one row for each item.
pub async fn run_history(shared: &GlobalFlags, cluster: &ClusterClient, args: &HistoryArgs) -> Result<()> {
    let call = |mut client: GrpcClient| {
        let request = v1::GetRecommendationHistoryRequest { user_id: args.user.clone(), n: args.n };
        async move { client.get_recommendation_history(request).await }
    };
    let answers = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?.recommendations;
    if shared.is_json() {
        output::print_json(
            &json!({ "recommendations": answers.iter().map(stored_recommendation_json).collect::<Value>() }),
        );
        return Ok(());
    }
    let rows = answers.iter().flat_map(|answer| answer.items.iter().map(move |item| impression_row(answer, item)));
    let header = ["time", "version", "scenario", "position", "item", "probability", "events"];
    output::print_line(output::build_table(&header, &["version", "position", "probability"], rows).to_string());
    Ok(())
}

fn impression_row(answer: &v1::StoredRecommendation, item: &v1::Impression) -> Vec<String> {
    vec![
        output::format_time(answer.timestamp_ms),
        answer.version.to_string(),
        answer.scenario().to_owned(),
        item.position.to_string(),
        item.item_id.clone(),
        item.probability.map(|probability| format!("{probability:.4}")).unwrap_or_default(),
        item.events.iter().map(|event| event.r#type.as_str()).collect::<Vec<_>>().join(", "),
    ]
}

fn stored_recommendation_json(answer: &v1::StoredRecommendation) -> Value {
    let event = |event: &v1::AttributedEvent| {
        let value = event.value.map(write::shortest_f32);
        json!({ "event_id": event.event_id, "type": event.r#type, "value": value, "timestamp_ms": event.timestamp_ms })
    };
    let item = |item: &v1::Impression| {
        let (probability, events) =
            (item.probability.map(write::shortest_f32), Value::from_iter(item.events.iter().map(event)));
        json!({ "item_id": item.item_id, "position": item.position, "probability": probability, "events": events })
    };
    json!({
        "recommendation_id": answer.recommendation_id, "timestamp_ms": answer.timestamp_ms, "version": answer.version,
        "scenario": answer.scenario, "items": answer.items.iter().map(item).collect::<Value>(),
    })
}

/// Fetches the outcomes. A failure is only noted, because the list of versions is needed most during an outage.
pub async fn fetch_outcomes(cluster: &ClusterClient, models: &[v1::Model]) -> Option<v1::Outcomes> {
    let call = |mut client: GrpcClient| async move { client.get_outcomes(v1::GetOutcomesRequest {}).await };
    let outcomes = cluster.call(CallRetryPolicy::Never, call).await;
    // A store that is off is worth a note only during a split.
    if let Err(error) = &outcomes
        && (error.kind != ErrorKind::Conflict || models.iter().any(|model| model.split_percent.is_some()))
    {
        output::print_note(format!("clicks and purchases are not shown: {}", error.message));
    }
    outcomes.ok()
}

/// Prints the outcomes as a table.
pub fn print_outcomes(outcomes: &v1::Outcomes) {
    let rate = |rate: Option<v1::Rate>| {
        let v1::Rate { rate, low, high, .. } = rate.unwrap_or_default();
        format!("{:.3}% ({:.3} to {:.3})", 100.0 * rate, 100.0 * low, 100.0 * high)
    };
    let rows = outcomes.groups.iter().map(|group| {
        let (version, scenario) = (group.version.to_string(), group.scenario().to_owned());
        let (users, shown) = (output::format_count(group.users), output::format_count(group.impressions));
        vec![version, scenario, users, shown, rate(group.clicks), rate(group.purchases)]
    });
    output::print_line(format!("per shown item since {}, with 95% intervals:", output::format_time(outcomes.since_ms)));
    let header = ["version", "scenario", "users", "impressions", "clicks", "purchases"];
    output::print_line(output::build_table(&header, &["version", "users", "impressions"], rows).to_string());
}

/// The outcomes, as over HTTP.
pub fn outcomes_json(outcomes: &v1::Outcomes) -> Value {
    let rate = |v1::Rate { count, rate, low, high }| json!({ "count": count, "rate": rate, "low": low, "high": high });
    let group = |group: &v1::OutcomeGroup| {
        json!({
            "version": group.version, "scenario": group.scenario, "users": group.users, "impressions": group.impressions,
            "clicks": group.clicks.map(rate), "purchases": group.purchases.map(rate),
        })
    };
    json!({ "since_ms": outcomes.since_ms, "groups": outcomes.groups.iter().map(group).collect::<Value>() })
}
