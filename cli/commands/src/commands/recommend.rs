//! `docent recommend`, `bought-together`, `buy-again`, `similar`, `popular`, `trending`, `onboarding`, `explain`.

use super::query_flags::{PersonalQueryFlags, PopularQueryFlags, QueryFlags, ReasonFlags, UserQueryFlags};
use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::output;
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;

/// Flags of `docent recommend`.
#[derive(Debug, clap::Args)]
pub struct RecommendArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true, required_unless_present_any = ["basket", "scenario", "text", "related_to"])]
    user: Option<String>,
    /// List the items that match this text, such as a wish
    #[arg(long, conflicts_with = "basket")]
    text: Option<String>,
    /// List the values of this attribute, or of `category`, in the place of items
    #[arg(long, value_name = "FIELD")]
    values: Option<String>,
    /// List the values that are related to this one
    #[arg(long, value_name = "VALUE", requires = "values")]
    related_to: Option<String>,
    /// Give each of the first 10 values a row of this many items
    #[arg(long, value_name = "N", requires = "values")]
    items_per_value: Option<u32>,
    #[command(flatten)]
    list: UserQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
    /// Show the milliseconds that each stage took
    #[arg(long)]
    timings: bool,
}

/// Flags of `docent similar`.
#[derive(Debug, clap::Args)]
pub struct SimilarArgs {
    /// The item's id
    #[arg(allow_negative_numbers = true)]
    item: String,
    /// Re-order the items by this user's taste, and exclude what the user has blocked or seen
    #[arg(long, allow_negative_numbers = true)]
    user: Option<String>,
    #[command(flatten)]
    list: PersonalQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
}

/// Flags of `docent bought-together`.
#[derive(Debug, clap::Args)]
pub struct BoughtTogetherArgs {
    /// The id of an item, or the ids of the items in a cart
    #[arg(value_name = "ITEM", required = true, allow_negative_numbers = true)]
    items: Vec<String>,
    /// Exclude what this user has blocked or seen
    #[arg(long, allow_negative_numbers = true)]
    user: Option<String>,
    #[command(flatten)]
    list: PersonalQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
}

/// Flags of `docent buy-again`.
#[derive(Debug, clap::Args)]
pub struct BuyAgainArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true)]
    user: String,
    /// Count events of these types instead of purchases, as in play,download
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    event_types: Vec<String>,
    #[command(flatten)]
    list: PersonalQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
}

/// Flags of `docent popular` and `docent trending`.
#[derive(Debug, clap::Args)]
pub struct PopularArgs {
    #[command(flatten)]
    list: PopularQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
}

/// Flags of `docent onboarding`.
#[derive(Debug, clap::Args)]
pub struct OnboardingArgs {
    /// Exclude the items on which this user has already given feedback
    #[arg(allow_negative_numbers = true)]
    user: Option<String>,
    #[command(flatten)]
    list: QueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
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

/// Explains why an item is or is not recommended to a user.
pub async fn run_explain(flags: &GlobalFlags, args: &ExplainArgs) -> Result<()> {
    let request =
        v1::ExplainRequest { query: Some(args.list.to_request(args.user.clone())), item_id: args.item.clone() };
    let cluster = flags.cluster_client()?;
    let explanation = cluster.call_idempotent(GrpcClient::explain, request).await?;
    if flags.is_json() {
        let types = schema::fetch_attribute_types(&cluster).await?.items;
        output::print_json(&http_types::explanation(&explanation, &types)?);
        return Ok(());
    }
    output::print_line(format!("{}: {}", explanation.verdict, explanation.message));
    if let Some(scored) = &explanation.scored {
        output::print_line(format!("score {:.4} ({})", scored.score, scored.source));
        if let Some(reason) = format_reason(scored) {
            output::print_line(format!("reason: {reason}"));
        }
    }
    for degraded in explanation.coverage.iter().flat_map(|coverage| &coverage.degraded) {
        output::print_line(format!("degraded: {} {}", degraded.kind, degraded.shard));
    }
    Ok(())
}

/// Recommends items to a user or a basket.
pub async fn run_recommend(flags: &GlobalFlags, args: &RecommendArgs) -> Result<()> {
    let request = v1::RecommendRequest {
        explain: args.reasons.explain,
        profile: args.timings,
        text: args.text.clone().unwrap_or_default(),
        values: args.values.clone().map(|by| v1::ValuesRequest {
            by,
            related_to: args.related_to.clone().unwrap_or_default(),
            items_per_value: args.items_per_value.unwrap_or(0),
        }),
        ..args.list.to_request(args.user.clone().unwrap_or_default())
    };
    let cluster = flags.cluster_client()?;
    let response = request_recommendations(&cluster, request).await?;
    let is_about_catalog = args.text.is_none() && args.values.is_none();
    print_response(flags, &cluster, &response, if is_about_catalog { NO_ITEMS_MESSAGE } else { "no items" }).await
}

/// Sends one recommendation request.
pub async fn request_recommendations(
    cluster: &ClusterClient,
    request: v1::RecommendRequest,
) -> Result<v1::RecommendResponse> {
    Ok(cluster.call_idempotent(GrpcClient::recommend, request).await?)
}

/// Shows the items that are bought together with some items.
pub async fn run_bought_together(flags: &GlobalFlags, args: &BoughtTogetherArgs) -> Result<()> {
    let options = args.list.to_request(args.user.clone().unwrap_or_default());
    let request = v1::RecommendRequest { item_ids: args.items.clone(), explain: args.reasons.explain, ..options };
    let cluster = flags.cluster_client()?;
    let response = cluster.call_idempotent(GrpcClient::bought_together, request).await?;
    print_response(flags, &cluster, &response, "no items: nothing eligible is known to be bought with these").await
}

/// Shows the items that a user may buy again.
pub async fn run_buy_again(flags: &GlobalFlags, args: &BuyAgainArgs) -> Result<()> {
    let request = v1::RecommendRequest {
        event_types: args.event_types.clone(),
        explain: args.reasons.explain,
        ..args.list.to_request(args.user.clone())
    };
    let cluster = flags.cluster_client()?;
    let response = cluster.call_idempotent(GrpcClient::buy_again, request).await?;
    let empty_message = "no items: the user has bought nothing that is eligible, or has opted out";
    print_response(flags, &cluster, &response, empty_message).await
}

/// Shows the items that are similar to an item.
pub async fn run_similar(flags: &GlobalFlags, args: &SimilarArgs) -> Result<()> {
    let options = args.list.to_request(args.user.clone().unwrap_or_default());
    let request = v1::RecommendRequest {
        list: "similar".to_owned(),
        item_ids: vec![args.item.clone()],
        explain: args.reasons.explain,
        ..options
    };
    let cluster = flags.cluster_client()?;
    let response = request_recommendations(&cluster, request).await?;
    print_response(flags, &cluster, &response, NO_ITEMS_MESSAGE).await
}

/// Shows the most popular items.
pub async fn run_popular(flags: &GlobalFlags, args: &PopularArgs) -> Result<()> {
    let v1::RecommendRequest { n, scenario, filter, ranking_options, exclude_ids, cursor, deadline_ms, .. } =
        args.list.to_request();
    let has_window = ranking_options.as_ref().is_some_and(|options| !options.window.is_empty());
    let is_restricted = has_window || args.list.category.is_some();
    let request = v1::PopularRequest {
        explain: args.reasons.explain,
        category: args.list.category.clone().unwrap_or_default(),
        n,
        scenario,
        filter,
        ranking_options,
        exclude_ids,
        cursor,
        deadline_ms,
        ..Default::default()
    };
    let cluster = flags.cluster_client()?;
    let response = cluster.call_idempotent(GrpcClient::popular, request).await?;

    let empty_message =
        if is_restricted { "no items: nothing was liked in that category and time window" } else { NO_ITEMS_MESSAGE };
    print_response(flags, &cluster, &response, empty_message).await
}

/// Shows the items whose likes are rising most.
pub async fn run_trending(flags: &GlobalFlags, args: &PopularArgs) -> Result<()> {
    let v1::RecommendRequest { n, scenario, filter, ranking_options, exclude_ids, cursor, deadline_ms, .. } =
        args.list.to_request();
    let category = args.list.category.clone().unwrap_or_default();
    let request = v1::TrendingRequest {
        explain: args.reasons.explain,
        category,
        n,
        scenario,
        filter,
        ranking_options,
        exclude_ids,
        cursor,
        deadline_ms,
        ..Default::default()
    };
    let cluster = flags.cluster_client()?;
    let response = cluster.call_idempotent(GrpcClient::trending, request).await?;
    let empty_message = "no items: nothing was liked more than usual in that time window; try a longer --window";
    print_response(flags, &cluster, &response, empty_message).await
}

/// Shows the items to ask a new user about.
pub async fn run_onboarding(flags: &GlobalFlags, args: &OnboardingArgs) -> Result<()> {
    let v1::RecommendRequest { n, scenario, filter, ranking_options, exclude_ids, cursor, deadline_ms, .. } =
        args.list.to_request();
    let user_id = args.user.clone().unwrap_or_default();
    let request = v1::OnboardingRequest {
        explain: args.reasons.explain,
        user_id,
        n,
        scenario,
        filter,
        ranking_options,
        exclude_ids,
        cursor,
        deadline_ms,
    };
    let cluster = flags.cluster_client()?;
    let response = cluster.call_idempotent(GrpcClient::onboarding, request).await?;
    print_response(flags, &cluster, &response, NO_ITEMS_MESSAGE).await
}

/// The message shown for a response without items.
const NO_ITEMS_MESSAGE: &str = "no items: nothing has been imported yet, or everything is excluded";

/// Prints a response, with `empty_message` in place of the table if it has no items.
async fn print_response(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    response: &v1::RecommendResponse,
    empty_message: &str,
) -> Result<()> {
    if flags.is_json() {
        let types = schema::fetch_attribute_types(cluster).await?.items;
        output::print_json(&http_types::recommend_response(response, &types)?);
        return Ok(());
    }
    print_response_table(response, empty_message);
    Ok(())
}

/// Prints a response as text, with `empty_message` in place of the table if it has no items.
pub(super) fn print_response_table(response: &v1::RecommendResponse, empty_message: &str) {
    if let Some(source) = &response.source_item {
        let name = if source.title.is_empty() { &source.item_id } else { &source.title };
        output::print_line(format!("because of {name}"));
    }
    if !response.values.is_empty() {
        let rows = response.values.iter().zip(1..).map(|(entry, rank): (_, u32)| {
            vec![rank.to_string(), entry.value.clone(), format!("{:.4}", entry.score), entry.item_ids.join(", ")]
        });
        output::print_table(&["", "value", "score", "items"], &["", "score"], rows);
    } else if response.items.is_empty() {
        // The command's own message is about another kind of list than the one that a scenario has chosen.
        let is_requested_kind = response.list.is_empty() && response.fallback.is_none();
        output::print_line(if is_requested_kind { empty_message } else { "no items" });
    } else {
        output::print_line(response_table(response).to_string());
    }
    output::print_line(format_footer(response));
    if !response.profile.is_empty() {
        let rows = response.profile.iter().map(|time| vec![time.stage.clone(), format!("{:.3}", time.ms)]);
        output::print_table(&["stage", "ms"], &["ms"], rows);
    }
}

/// Builds the table of a response's items. The last four columns appear only if they have content.
fn response_table(response: &v1::RecommendResponse) -> comfy_table::Table {
    let has_reasons = response.items.iter().any(|item| format_reason(item).is_some());
    let has_factors = response.items.iter().any(|item| item.formula_factor.is_some());
    let mut header = vec!["", "item", "title", "categories", "score", "source"];
    if response.items.iter().any(|item| item.probability.is_some()) {
        header.push("probability");
    }
    let has_progress = response.items.iter().any(|item| item.progress.is_some());
    if has_progress {
        header.push("progress");
    }
    if has_factors {
        header.push("factor");
    }
    if has_reasons {
        header.push("reason");
    }

    let rows = response.items.iter().enumerate().map(|(index, recommended)| {
        let item = recommended.item.clone().unwrap_or_default();
        let mut row = vec![
            (index + 1).to_string(),
            recommended.id.clone(),
            item.title,
            item.categories.join(", "),
            format!("{:.4}", recommended.score),
            recommended.source.clone(),
        ];
        row.extend(recommended.probability.map(|probability| format!("{probability:.4}")));
        if has_progress {
            row.push(recommended.progress.map(|share| format!("{:.0}%", 100.0 * share)).unwrap_or_default());
        }
        if has_factors {
            row.push(recommended.formula_factor.map(|factor| factor.to_string()).unwrap_or_default());
        }
        if has_reasons {
            row.push(format_reason(recommended).unwrap_or_default());
        }
        row
    });
    output::build_table(&header, &["", "score"], rows)
}

/// Returns the text of an item's main reason.
fn format_reason(item: &v1::RecommendedItem) -> Option<String> {
    item.main_reason.as_ref().map(|reason| reason.text.clone())
}

/// Summarizes a response's model version, coverage and latency in one line. Each warning adds another line.
pub fn format_footer(response: &v1::RecommendResponse) -> String {
    let coverage = response.coverage.clone().unwrap_or_default();
    let model = match response.model.as_ref().map_or(0, |model| model.version) {
        0 => "no model is live".to_owned(),
        version => format!("model version {version}"),
    };
    let shards = format!("{} of {} item shards", coverage.answered, coverage.asked);
    let mut line =
        format!("{model}, {shards}, {}, {:.1} ms", output::pluralize(coverage.items, "item"), response.took_ms);
    if let Some(scenario) = &response.scenario {
        line.push_str(&format!(", scenario {} at revision {}", scenario.name, scenario.revision));
    }
    if !response.list.is_empty() {
        line.push_str(&format!(", list {}", response.list));
    }
    if let Some(fallback) = &response.fallback {
        line.push_str(&format!(", fell back to {} ({})", fallback.list, fallback.reason.replace('_', " ")));
    }
    if let Some(experiment) = &response.experiment {
        line.push_str(&format!(", arm {} of experiment {}", experiment.arm, experiment.name));
    }
    if response.backfilled > 0 {
        line.push_str(&format!(", {} filled in by popularity", response.backfilled));
    }
    for warning in &response.warnings {
        line.push_str(&format!("\nwarning: {warning}"));
    }
    for degraded in &coverage.degraded {
        line.push_str(&format!("\ndegraded: {} {}", degraded.kind, degraded.shard));
    }
    line
}
