//! `docent recommend`, `similar`, `popular`, `onboarding`, `explain`.

use super::steering::{ListArgs, PersonalArgs};
use crate::cli::Shared;
use crate::client::{self, Cluster, Repeat};
use crate::failure::Result;
use crate::json;
use crate::show;
use docent_proto::v1;

/// Flags of `docent recommend`.
#[derive(Debug, clap::Args)]
pub struct RecommendArgs {
    /// The user's id
    #[arg(allow_negative_numbers = true, required_unless_present = "basket")]
    user: Option<String>,
    #[command(flatten)]
    list: PersonalArgs,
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
    list: ListArgs,
}

/// Flags of `docent popular`.
#[derive(Debug, clap::Args)]
pub struct PopularArgs {
    #[command(flatten)]
    list: ListArgs,
    /// Count only likes from the last days or weeks, such as 7d or 2w
    #[arg(long, value_parser = |text: &str| docent_proto::convert::query::window(text).map_err(|error| error.message))]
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
    list: ListArgs,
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
    list: PersonalArgs,
}

/// Tells why an item is in a user's list, or why not.
pub async fn explain(shared: &Shared, args: &ExplainArgs) -> Result<()> {
    let request = &v1::ExplainRequest { query: Some(args.list.request(args.user.clone())), item_id: args.item.clone() };
    let call = |mut client: client::Client| async move { client.explain(request.clone()).await };
    let why = shared.cluster()?.call(Repeat::Safe, call).await.map_err(client::failure)?;
    if shared.is_json() {
        show::json(&json::write::explanation(&why));
        return Ok(());
    }
    show::say(format!("{}: {}", why.verdict, why.message));
    if let Some(scored) = &why.scored {
        let because = if scored.reasons.is_empty() { "" } else { ", because of " };
        show::say(format!("score {:.4} ({}){because}{}", scored.score, scored.source, reasons(&scored.reasons)));
    }
    for degraded in why.coverage.iter().flat_map(|coverage| &coverage.degraded) {
        show::say(format!("degraded: {} {}", degraded.what, degraded.shard));
    }
    Ok(())
}

/// Recommends items to a user or a basket.
pub async fn recommend(shared: &Shared, args: &RecommendArgs) -> Result<()> {
    let request = v1::RecommendRequest {
        explain: args.explain,
        profile: args.profile,
        ..args.list.request(args.user.clone().unwrap_or_default())
    };
    print(shared, &ask(&shared.cluster()?, request).await?, NOTHING);
    Ok(())
}

/// One request for recommendations.
pub async fn ask(cluster: &Cluster, request: v1::RecommendRequest) -> Result<v1::RecommendResponse> {
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.recommend(request).await }
    };
    cluster.call(Repeat::Safe, call).await.map_err(client::failure)
}

/// Shows items like an item.
pub async fn similar(shared: &Shared, args: &SimilarArgs) -> Result<()> {
    let v1::RecommendRequest { n, scenario, filter, emphasis, exclude_ids, cursor, deadline_ms, .. } =
        args.list.request();
    let request = v1::SimilarRequest {
        item_id: args.item.clone(),
        n,
        scenario,
        filter,
        emphasis,
        exclude_ids,
        cursor,
        deadline_ms,
    };
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.similar(request).await }
    };
    print(shared, &shared.cluster()?.call(Repeat::Safe, call).await.map_err(client::failure)?, NOTHING);
    Ok(())
}

/// Shows the most popular items.
pub async fn popular(shared: &Shared, args: &PopularArgs) -> Result<()> {
    let (window_days, category) = (args.window.unwrap_or(0), args.category.clone().unwrap_or_default());
    let v1::RecommendRequest { n, scenario, filter, emphasis, exclude_ids, cursor, deadline_ms, .. } =
        args.list.request();
    let request =
        v1::PopularRequest { window_days, category, n, scenario, filter, emphasis, exclude_ids, cursor, deadline_ms };
    let call = |mut client: client::Client| {
        let request = request.clone();
        async move { client.popular(request).await }
    };
    let answer = shared.cluster()?.call(Repeat::Safe, call).await.map_err(client::failure)?;
    let is_narrow = args.window.is_some() || args.category.is_some();
    let why = if is_narrow { "no items: nobody liked anything of that category in that time" } else { NOTHING };
    print(shared, &answer, why);
    Ok(())
}

/// Shows the items to ask a new user about.
pub async fn onboarding(shared: &Shared, args: &OnboardingArgs) -> Result<()> {
    let v1::RecommendRequest { n, scenario, filter, emphasis, exclude_ids, cursor, deadline_ms, .. } =
        args.list.request();
    let user_id = args.user.clone().unwrap_or_default();
    let request = &v1::OnboardingRequest { user_id, n, scenario, filter, emphasis, exclude_ids, cursor, deadline_ms };
    let call = |mut client: client::Client| async move { client.onboarding(request.clone()).await };
    print(shared, &shared.cluster()?.call(Repeat::Safe, call).await.map_err(client::failure)?, NOTHING);
    Ok(())
}

/// The message shown for an empty answer.
const NOTHING: &str = "no items: nothing has been imported yet, or everything is excluded";

/// Prints an answer, or `why` it has nothing.
fn print(shared: &Shared, answer: &v1::RecommendResponse, why: &str) {
    if shared.is_json() {
        show::json(&json::write::answer(answer));
        return;
    }
    if answer.items.is_empty() {
        show::say(why);
    } else {
        show::say(table(answer).to_string());
    }
    show::say(footer(answer));
    if !answer.profile.is_empty() {
        let rows = answer.profile.iter().map(|time| vec![time.stage.clone(), format!("{:.3}", time.ms)]);
        show::say(show::table(&["stage", "ms"], &["ms"], rows).to_string());
    }
}

/// The items of an answer, for people; a column for reasons where there are any.
pub fn table(answer: &v1::RecommendResponse) -> comfy_table::Table {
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
            row.push(reasons(&one.reasons));
        }
        row
    });
    show::table(&header, &["", "score"], rows)
}

fn reasons(reasons: &[v1::Reason]) -> String {
    let name = |r: &v1::Reason| if r.title.is_empty() { r.item_id.clone() } else { r.title.clone() };
    reasons.iter().take(2).map(name).collect::<Vec<_>>().join("; ")
}

/// Model, coverage and time of an answer in one line.
pub fn footer(answer: &v1::RecommendResponse) -> String {
    let coverage = answer.coverage.clone().unwrap_or_default();
    let model = match answer.model.as_ref().map_or(0, |model| model.version) {
        0 => "no model is live".to_owned(),
        version => format!("model version {version}"),
    };
    let shards = format!("{} of {} item shards", coverage.answered, coverage.asked);
    let mut line = format!("{model}, {shards}, {}, {:.1} ms", show::plural(coverage.items, "item"), answer.took_ms);
    line.extend(answer.scenario.iter().map(|one| format!(", scenario {} at revision {}", one.name, one.revision)));
    line.extend((answer.backfilled > 0).then(|| format!(", {} filled in by popularity", answer.backfilled)));
    line.extend(answer.warnings.iter().map(|warning| format!("\nwarning: {warning}")));
    for degraded in &coverage.degraded {
        line.push_str(&format!("\ndegraded: {} {}", degraded.what, degraded.shard));
    }
    line
}
