//! `docent recommend`, `similar`, `popular`, `onboarding`, `explain`.

use super::query_flags::{QueryFlags, UserQueryFlags};
use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, ClusterClient};
use crate::error::Result;
use crate::json;
use crate::output;
use docent_proto::v1;

/// Flags of `docent recommend`.
#[derive(Debug, clap::Args)]
pub struct RecommendArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true, required_unless_present = "basket")]
    user: Option<String>,
    #[command(flatten)]
    list: UserQueryFlags,
    /// Show which items in the user's history contributed most
    #[arg(long)]
    explain: bool,
    /// Show the milliseconds that each stage took
    #[arg(long)]
    profile: bool,
}

/// Flags of `docent similar`.
#[derive(Debug, clap::Args)]
pub struct SimilarArgs {
    /// The item's id
    #[arg(allow_negative_numbers = true)]
    item: String,
    #[command(flatten)]
    list: QueryFlags,
}

/// Flags of `docent popular`.
#[derive(Debug, clap::Args)]
pub struct PopularArgs {
    #[command(flatten)]
    list: QueryFlags,
    /// Count only likes from the last days or weeks, such as 7d or 2w
    #[arg(long, value_parser = |text: &str| docent_proto::convert::query::parse_window(text).map_err(|error| error.message))]
    window: Option<u32>,
    /// Only items of this category
    #[arg(long)]
    category: Option<String>,
}

/// Flags of `docent onboarding`.
#[derive(Debug, clap::Args)]
pub struct OnboardingArgs {
    /// Leave out the items that this user has answered
    #[arg(allow_negative_numbers = true)]
    user: Option<String>,
    #[command(flatten)]
    list: QueryFlags,
}

/// Flags of `docent explain`.
#[derive(Debug, clap::Args)]
pub struct ExplainArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// The item's id
    #[arg(allow_negative_numbers = true)]
    item: String,
    #[command(flatten)]
    list: UserQueryFlags,
}

/// Tells why an item is in a user's list, or why not.
pub async fn run_explain(shared: &GlobalFlags, args: &ExplainArgs) -> Result<()> {
    let request =
        &v1::ExplainRequest { query: Some(args.list.to_request(args.user.clone())), item_id: args.item.clone() };
    let call = |mut client: client::GrpcClient| async move { client.explain(request.clone()).await };
    let why = shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    if shared.is_json() {
        output::print_json(&json::write::explanation(&why));
        return Ok(());
    }
    output::print_line(format!("{}: {}", why.verdict, why.message));
    if let Some(scored) = &why.scored {
        let because = if scored.reasons.is_empty() { "" } else { ", because of " };
        output::print_line(format!(
            "score {:.4} ({}){because}{}",
            scored.score,
            scored.source,
            format_reasons(&scored.reasons)
        ));
    }
    for degraded in why.coverage.iter().flat_map(|coverage| &coverage.degraded) {
        output::print_line(format!("degraded: {} {}", degraded.kind, degraded.shard));
    }
    Ok(())
}

/// Recommends items to a user or a basket.
pub async fn run_recommend(shared: &GlobalFlags, args: &RecommendArgs) -> Result<()> {
    let request = v1::RecommendRequest {
        explain: args.explain,
        profile: args.profile,
        ..args.list.to_request(args.user.clone().unwrap_or_default())
    };
    print_response(shared, &request_recommendations(&shared.cluster_client()?, request).await?, NO_ITEMS_MESSAGE);
    Ok(())
}

/// One request for recommendations.
pub async fn request_recommendations(
    cluster: &ClusterClient,
    request: v1::RecommendRequest,
) -> Result<v1::RecommendResponse> {
    let call = |mut client: client::GrpcClient| {
        let request = request.clone();
        async move { client.recommend(request).await }
    };
    cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)
}

/// Shows items like an item.
pub async fn run_similar(shared: &GlobalFlags, args: &SimilarArgs) -> Result<()> {
    let v1::RecommendRequest {
        n, scenario, filter, ranking_options: emphasis, exclude_ids, cursor, deadline_ms, ..
    } = args.list.to_request();
    let request = v1::SimilarRequest {
        item_id: args.item.clone(),
        n,
        scenario,
        filter,
        ranking_options: emphasis,
        exclude_ids,
        cursor,
        deadline_ms,
    };
    let call = |mut client: client::GrpcClient| {
        let request = request.clone();
        async move { client.similar(request).await }
    };
    print_response(
        shared,
        &shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?,
        NO_ITEMS_MESSAGE,
    );
    Ok(())
}

/// Shows the most popular items.
pub async fn run_popular(shared: &GlobalFlags, args: &PopularArgs) -> Result<()> {
    let (window_days, category) = (args.window.unwrap_or(0), args.category.clone().unwrap_or_default());
    let v1::RecommendRequest {
        n, scenario, filter, ranking_options: emphasis, exclude_ids, cursor, deadline_ms, ..
    } = args.list.to_request();
    let request = v1::PopularRequest {
        window_days,
        category,
        n,
        scenario,
        filter,
        ranking_options: emphasis,
        exclude_ids,
        cursor,
        deadline_ms,
    };
    let call = |mut client: client::GrpcClient| {
        let request = request.clone();
        async move { client.popular(request).await }
    };
    let answer =
        shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    let is_narrow = args.window.is_some() || args.category.is_some();
    let why =
        if is_narrow { "no items: nobody liked anything of that category in that time" } else { NO_ITEMS_MESSAGE };
    print_response(shared, &answer, why);
    Ok(())
}

/// Shows the items to ask a new user about.
pub async fn run_onboarding(shared: &GlobalFlags, args: &OnboardingArgs) -> Result<()> {
    let v1::RecommendRequest {
        n, scenario, filter, ranking_options: emphasis, exclude_ids, cursor, deadline_ms, ..
    } = args.list.to_request();
    let user_id = args.user.clone().unwrap_or_default();
    let request = &v1::OnboardingRequest {
        user_id,
        n,
        scenario,
        filter,
        ranking_options: emphasis,
        exclude_ids,
        cursor,
        deadline_ms,
    };
    let call = |mut client: client::GrpcClient| async move { client.onboarding(request.clone()).await };
    print_response(
        shared,
        &shared.cluster_client()?.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?,
        NO_ITEMS_MESSAGE,
    );
    Ok(())
}

/// The message shown for an empty answer.
const NO_ITEMS_MESSAGE: &str = "no items: nothing has been imported yet, or everything is excluded";

/// Prints an answer, or `why` it has nothing.
fn print_response(shared: &GlobalFlags, answer: &v1::RecommendResponse, why: &str) {
    if shared.is_json() {
        output::print_json(&json::write::recommend_response(answer));
        return;
    }
    if answer.items.is_empty() {
        output::print_line(why);
    } else {
        output::print_line(response_table(answer).to_string());
    }
    output::print_line(format_footer(answer));
    if !answer.profile.is_empty() {
        let rows = answer.profile.iter().map(|time| vec![time.stage.clone(), format!("{:.3}", time.ms)]);
        output::print_line(output::build_table(&["stage", "ms"], &["ms"], rows).to_string());
    }
}

/// The items of an answer, for people; a column for reasons where there are any.
pub fn response_table(answer: &v1::RecommendResponse) -> comfy_table::Table {
    let has_reasons = answer.items.iter().any(|one| !one.reasons.is_empty());
    let mut header = vec!["", "item", "title", "categories", "score", "source"];
    header.extend(answer.items.iter().any(|one| one.probability.is_some()).then_some("probability"));
    header.extend(has_reasons.then_some("because of"));
    let rows = answer.items.iter().enumerate().map(|(i, one)| {
        let item = one.item.clone().unwrap_or_default();
        let mut row = vec![
            (i + 1).to_string(),
            one.id.clone(),
            item.title,
            item.categories.join(", "),
            format!("{:.4}", one.score),
            one.source.clone(),
        ];
        row.extend(one.probability.map(|probability| format!("{probability:.4}")));
        if has_reasons {
            row.push(format_reasons(&one.reasons));
        }
        row
    });
    output::build_table(&header, &["", "score"], rows)
}

fn format_reasons(reasons: &[v1::Reason]) -> String {
    let name = |r: &v1::Reason| if r.title.is_empty() { r.item_id.clone() } else { r.title.clone() };
    reasons.iter().take(2).map(name).collect::<Vec<_>>().join("; ")
}

/// Model, coverage and time of an answer in one line.
pub fn format_footer(answer: &v1::RecommendResponse) -> String {
    let coverage = answer.coverage.clone().unwrap_or_default();
    let model = match answer.model.as_ref().map_or(0, |model| model.version) {
        0 => "no model is live".to_owned(),
        version => format!("model version {version}"),
    };
    let shards = format!("{} of {} item shards", coverage.answered, coverage.asked);
    let mut line =
        format!("{model}, {shards}, {}, {:.1} ms", output::pluralize(coverage.items, "item"), answer.took_ms);
    line.extend(answer.scenario.iter().map(|one| format!(", scenario {} at revision {}", one.name, one.revision)));
    line.extend((answer.backfilled > 0).then(|| format!(", {} filled in by popularity", answer.backfilled)));
    line.extend(answer.warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    for degraded in &coverage.degraded {
        line.push_str(&format!("\ndegraded: {} {}", degraded.kind, degraded.shard));
    }
    line
}
