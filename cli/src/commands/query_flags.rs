//! The query flags that `docent recommend`, `similar`, `popular`, `onboarding` and `explain` share.

use docent_proto::v1;
use std::str::FromStr;

/// Flags of every command that returns a list of items.
#[derive(Debug, clap::Args)]
pub(super) struct QueryFlags {
    /// Number of items, 1 to 1000 [default: the scenario's, or 10]
    #[arg(short, value_parser = clap::value_parser!(u32).range(1..=1000))]
    n: Option<u32>,
    /// Start from the settings of this scenario
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Only items that satisfy this, as in 'category == "tea" and price < 20'
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Multiply the scores of some items, as in '1.5:on_sale'; may be repeated
    #[arg(long, value_name = "FACTOR:EXPRESSION", value_parser = parse_number_prefix::<f64>)]
    boost: Vec<(f64, String)>,
    /// Put an item in a position, as in 1:kettle; may be repeated
    #[arg(long, value_name = "POSITION:ITEM", value_parser = parse_number_prefix::<u32>)]
    pin: Vec<(u32, String)>,
    /// Limit the items of a page that share a value, as in 2:brand; may be repeated
    #[arg(long, value_name = "MAX:FIELD", value_parser = parse_number_prefix::<u32>)]
    cap: Vec<(u32, String)>,
    /// Prefer items unlike those above them in the page
    #[arg(long, value_name = "0..1")]
    diversity: Option<f64>,
    /// Share of positions that are drawn at random from the best candidates
    #[arg(long, value_name = "0..1")]
    exploration: Option<f64>,
    /// Prefer items that are unlike the history and less popular
    #[arg(long, value_name = "0..1")]
    serendipity: Option<f64>,
    /// Exclude this item; may be repeated
    #[arg(long, value_name = "ITEM")]
    exclude: Vec<String>,
    /// Fill a short list with popular items [default: true for recommendations only]
    #[arg(long, value_name = "BOOL")]
    backfill: Option<bool>,
    /// Continue after the page that gave this cursor (see --output json)
    #[arg(long)]
    cursor: Option<String>,
}

/// Flags of the commands that recommend for a user or a basket.
#[derive(Debug, clap::Args)]
pub(super) struct UserQueryFlags {
    #[command(flatten)]
    list: QueryFlags,
    /// Recommend what goes with these items, in place of the user's history
    #[arg(long, value_name = "ITEM", num_args = 1.., allow_negative_numbers = true)]
    basket: Vec<String>,
    /// Context of the request, as in device=phone or place=52.5,13.4; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    context: Vec<(String, String)>,
    /// Rank only these items
    #[arg(long, value_name = "ITEM", num_args = 1.., allow_negative_numbers = true)]
    candidates: Vec<String>,
    /// Allow items that the user has already seen
    #[arg(long)]
    include_seen: bool,
    /// Exclude items that have the user's id in this attribute
    #[arg(long, value_name = "ATTRIBUTE")]
    exclude_own: Option<String>,
}

fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("it must be KEY=VALUE")
}

fn parse_number_prefix<T: FromStr>(text: &str) -> Result<(T, String), &'static str> {
    const EXPECTED: &str = "it must begin with a number and a colon";
    let (number, suffix) = text.split_once(':').ok_or(EXPECTED)?;
    Ok((number.trim().parse().map_err(|_| EXPECTED)?, suffix.to_owned()))
}

impl QueryFlags {
    /// Builds a request from the flags. The caller sets the user or the items.
    pub(super) fn to_request(&self) -> v1::RecommendRequest {
        let ranking_options = v1::RankingOptions {
            boost: self.boost.iter().cloned().map(|(factor, filter)| v1::Boost { filter, factor }).collect(),
            pins: self.pin.iter().cloned().map(|(position, item_id)| v1::Pin { item_id, position }).collect(),
            caps: self.cap.iter().cloned().map(|(max, by)| v1::Cap { by, max, within: None }).collect(),
            diversity: self.diversity,
            exploration: self.exploration,
            serendipity: self.serendipity,
            backfill: self.backfill,
            ..v1::RankingOptions::default()
        };
        v1::RecommendRequest {
            n: self.n.unwrap_or(0),
            scenario: self.scenario.clone().unwrap_or_default(),
            filter: self.filter.clone().unwrap_or_default(),
            ranking_options: Some(ranking_options),
            exclude_ids: self.exclude.clone(),
            cursor: self.cursor.clone().unwrap_or_default(),
            ..v1::RecommendRequest::default()
        }
    }
}

impl UserQueryFlags {
    /// Builds a request from the flags. `user_id` is empty to recommend for the basket alone.
    pub(super) fn to_request(&self, user_id: String) -> v1::RecommendRequest {
        let mut request = self.list.to_request();
        request.context.extend(self.context.clone());
        let ranking_options = request.ranking_options.get_or_insert_default();
        ranking_options.include_seen = self.include_seen.then_some(true);
        ranking_options.exclude_own = self.exclude_own.clone().unwrap_or_default();
        v1::RecommendRequest { user_id, item_ids: self.basket.clone(), candidates: self.candidates.clone(), ..request }
    }
}
