//! `docent rows`, which requests several lists for one page.

use super::query_flags::{PersonalQueryFlags, ReasonFlags};
use super::recommend::print_response_table;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::{http_types, output};
use docent_api::recommendations::{RecommendBatchResponse, RecommendResult};
use docent_backup::schema;
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_types::Error;
use docent_types::list_kind::ListKind;
use docent_types::query::parse_window_hours;
use docent_types::schema::AttributeTypes;

/// Flags of `docent rows`.
#[derive(Debug, clap::Args)]
pub struct RowsArgs {
    /// The rows from top to bottom, each one of: recommendations, buy-again[:TYPE,...], bought-together:ITEM,...,
    /// similar:ITEM, popular[:WINDOW], trending[:WINDOW], latest[:CATEGORY], and recently-viewed, continue or
    /// because-you-viewed with optional :TYPE,...
    #[arg(value_name = "ROW", required = true, value_parser = parse_row)]
    rows: Vec<RowArgument>,
    /// The user who sees the page
    #[arg(long, allow_negative_numbers = true)]
    user: Option<String>,
    #[command(flatten)]
    list: PersonalQueryFlags,
    #[command(flatten)]
    reasons: ReasonFlags,
}

/// One row of the command line.
#[derive(Clone, Debug, Default)]
struct RowArgument {
    /// The argument as it was written, which becomes the row's heading.
    text: String,
    /// The name of the list in the API.
    list: String,
    item_ids: Vec<String>,
    event_types: Vec<String>,
    window: String,
    category: String,
}

fn parse_row(text: &str) -> Result<RowArgument, String> {
    let (name, parameter) = text.split_once(':').unwrap_or((text, ""));
    let mut row = RowArgument { text: text.to_owned(), list: name.replace('-', "_"), ..RowArgument::default() };
    let kind: ListKind = row.list.parse().map_err(|_| "it is not a kind of row that --help lists")?;
    let values = parameter.split_terminator(',').map(str::to_owned).collect();
    match kind {
        ListKind::None => return Err("only a scenario can have the list none".to_owned()),
        ListKind::Similar | ListKind::BoughtTogether if parameter.is_empty() => {
            return Err(format!("it needs an item, as in {name}:kettle"));
        }
        _ if parameter.is_empty() => {}
        ListKind::Similar => row.item_ids = vec![parameter.to_owned()],
        ListKind::BoughtTogether | ListKind::Recommendations => row.item_ids = values,
        ListKind::BuyAgain | ListKind::RecentlyViewed | ListKind::Continue | ListKind::BecauseYouViewed => {
            row.event_types = values
        }
        ListKind::Latest => row.category = parameter.to_owned(),
        ListKind::Popular | ListKind::Trending => {
            parse_window_hours(parameter).map_err(|error| error.message)?;
            row.window = parameter.to_owned();
        }
    }
    Ok(row)
}

/// Shows the rows of a page. Fails, after showing the others, if any row has failed.
pub async fn run(flags: &GlobalFlags, args: &RowsArgs) -> Result<()> {
    let options = args.list.to_request(String::new());
    if !options.cursor.is_empty() {
        return Err(CliError::usage("--cursor continues one list; use it with the command for that list"));
    }
    let ranking_options = options.ranking_options.clone().unwrap_or_default();
    let rows = args.rows.iter().cloned().map(|row| v1::RecommendRequest {
        list: row.list,
        item_ids: row.item_ids,
        event_types: row.event_types,
        category: row.category,
        explain: args.reasons.explain,
        ranking_options: Some(v1::RankingOptions { window: row.window, ..ranking_options.clone() }),
        ..options.clone()
    });
    let user_id = args.user.clone().unwrap_or_default();
    let request = v1::RecommendRowsRequest { user_id, rows: rows.collect(), ..Default::default() };
    let cluster = flags.cluster_client()?;
    let results = cluster.call_idempotent(GrpcClient::recommend_rows, request).await?.results;

    if flags.is_json() {
        let types = schema::fetch_attribute_types(&cluster).await?.items;
        let results = http_types::convert_all(&results, |result| to_http_result(result, &types))?;
        output::print_json(&RecommendBatchResponse { results });
    } else {
        for (row, result) in args.rows.iter().zip(&results) {
            output::print_line(format!("{}:", row.text));
            if let Some(response) = &result.answer {
                print_response_table(response, "no items");
            }
            if let Some(error) = &result.error {
                output::print_line(format!("failed: {}", error.message));
            }
        }
    }

    let failed_count = results.iter().filter(|result| result.error.is_some()).count();
    if failed_count > 0 {
        let rows = output::pluralize(results.len() as u64, "row");
        return Err(CliError::failed(format!("{failed_count} of {rows} failed")));
    }
    Ok(())
}

fn to_http_result(result: &v1::RecommendResult, types: &AttributeTypes) -> Result<RecommendResult> {
    let answer = result.answer.as_ref().map(|response| http_types::recommend_response(response, types)).transpose()?;
    Ok(RecommendResult { answer, error: result.error.clone().map(|detail| Error::from(detail).into()) })
}
