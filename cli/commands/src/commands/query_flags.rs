//! The flags that the commands for lists of items share, such as `docent recommend`, `similar` and `explain`.

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Command};
use docent_proto::v1;
use docent_types::request_options::{AllowedValues, OptionScope, RequestOption};
use docent_types::rules::{BusinessRules, Scenario};
use std::marker::PhantomData;
use std::str::FromStr;

/// Flags of every command that returns a list of items.
#[derive(Debug, clap::Args)]
pub(super) struct QueryFlags {
    #[command(flatten)]
    options: OptionFlags<AllLists>,
    /// Start from the settings of this scenario
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Multiply the odds that some items are chosen, as in '1.5:on_sale'; may be repeated
    #[arg(long, value_name = "FACTOR:EXPRESSION", value_parser = parse_number_prefix::<f64>)]
    boost: Vec<(f64, String)>,
    /// Put an item in a position, as in 1:kettle; may be repeated. For the items of a filter, use --reserve
    #[arg(long, value_name = "POSITION:ITEM", value_parser = parse_number_prefix::<u32>)]
    pin: Vec<(u32, String)>,
    /// Give positions of each page to the best items that match, as in '2:on_sale' or '20%:on_sale'; may be repeated
    #[arg(long, value_name = "POSITIONS:EXPRESSION", value_parser = parse_reserve)]
    reserve: Vec<v1::Reserve>,
    /// Limit the items of a page that share a value, as in 2:brand; may be repeated
    #[arg(long, value_name = "MAX:FIELD", value_parser = parse_number_prefix::<u32>)]
    cap: Vec<(u32, String)>,
    /// Exclude this item; may be repeated
    #[arg(long, value_name = "ITEM")]
    exclude: Vec<String>,
    /// Continue after the page that gave this cursor (see --output json)
    #[arg(long)]
    cursor: Option<String>,
}

/// Flags of the commands that recommend for a user or a basket.
#[derive(Debug, clap::Args)]
pub struct UserQueryFlags {
    #[command(flatten)]
    list: PersonalQueryFlags,
    /// Recommend what goes with these items, in place of the user's history
    #[arg(long, value_name = "ITEM", num_args = 1.., allow_negative_numbers = true)]
    basket: Vec<String>,
    /// The item on whose page the list is shown, for a scenario's kind of list and for rules
    #[arg(long, value_name = "ITEM", allow_negative_numbers = true)]
    page_item: Option<String>,
}

/// Flags of every list that can have a user.
#[derive(Debug, clap::Args)]
pub(super) struct PersonalQueryFlags {
    #[command(flatten)]
    list: QueryFlags,
    /// Rank for this time instead of now: RFC 3339, or milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<i64>,
    /// Context of the request, as in device=phone or place=52.5,13.4; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    context: Vec<(String, String)>,
    /// Rank only these items
    #[arg(long, value_name = "ITEM", num_args = 1.., allow_negative_numbers = true)]
    candidates: Vec<String>,
    /// A search engine's score for each of the candidates; higher is better
    #[arg(long, value_name = "SCORE", num_args = 1.., allow_negative_numbers = true, requires = "candidates")]
    candidate_scores: Vec<f64>,
    #[command(flatten)]
    options: OptionFlags<UserLists>,
}

/// Flags of the commands that can print the reasons for a list.
#[derive(Debug, clap::Args)]
pub(super) struct ReasonFlags {
    /// Show why each item is in the list
    #[arg(long)]
    pub(super) explain: bool,
}

/// Flags of the commands that list popular or trending items.
#[derive(Debug, clap::Args)]
pub struct PopularQueryFlags {
    #[command(flatten)]
    list: QueryFlags,
    #[command(flatten)]
    options: OptionFlags<PopularLists>,
    /// Only items of this category
    #[arg(long)]
    pub(super) category: Option<String>,
}

/// The flags that are derived from the request options of one scope.
#[derive(Debug)]
struct OptionFlags<S>(BusinessRules, PhantomData<S>);

/// An [`OptionScope`] as a type, because clap declares flags without a value to ask.
trait FlagScope {
    const SCOPE: OptionScope;
}

#[derive(Debug)]
struct AllLists;

impl FlagScope for AllLists {
    const SCOPE: OptionScope = OptionScope::AllLists;
}

#[derive(Debug)]
struct UserLists;

impl FlagScope for UserLists {
    const SCOPE: OptionScope = OptionScope::UserLists;
}

#[derive(Debug)]
struct PopularLists;

impl FlagScope for PopularLists {
    const SCOPE: OptionScope = OptionScope::PopularLists;
}

impl<S: FlagScope> clap::Args for OptionFlags<S> {
    fn augment_args(command: Command) -> Command {
        command.args(RequestOption::with_scope(S::SCOPE).map(option_flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: FlagScope> clap::FromArgMatches for OptionFlags<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = OptionFlags(BusinessRules::default(), PhantomData);
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for option in RequestOption::with_scope(S::SCOPE) {
            if let Some(text) = matches.get_one::<String>(option.name) {
                option
                    .set_from_text(&mut self.0, text)
                    .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, error.message))?;
            }
        }
        Ok(())
    }
}

/// Declares the flag of a request option. A name of one letter gives a short flag, such as `-n`.
fn option_flag(option: &RequestOption) -> Arg {
    let flag = Arg::new(option.name).help(option.help()).action(ArgAction::Set);
    let flag = match option.name.parse::<char>() {
        Ok(letter) => flag.short(letter),
        Err(_) => flag.long(option.name.replace('_', "-")),
    };
    match option.allowed {
        AllowedValues::Switch => flag.num_args(0).default_missing_value("true"),
        AllowedValues::Boolean => flag.value_name("BOOL"),
        AllowedValues::Integer { .. } => flag.value_name("N"),
        AllowedValues::Number { min, max } => flag.value_name(format!("{min}..{max}")),
        AllowedValues::TimeWindow => flag.value_name("WINDOW"),
        AllowedValues::AttributeName => flag.value_name("ATTRIBUTE"),
        AllowedValues::StoreCode => flag.value_name("CODE"),
        AllowedValues::FilterExpression => flag.value_name("EXPRESSION"),
    }
}

fn parse_time(text: &str) -> Result<i64, String> {
    docent_proto::convert::query::parse_request_time(text).map_err(|error| error.message)
}

fn parse_key_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("it must be KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Splits text such as `1.5:on_sale` into the number before the first colon and the text after it.
fn parse_number_prefix<T: FromStr>(text: &str) -> Result<(T, String), &'static str> {
    const EXPECTED: &str = "it must begin with a number and a colon";
    let (number, suffix) = text.split_once(':').ok_or(EXPECTED)?;
    Ok((number.trim().parse().map_err(|_| EXPECTED)?, suffix.to_owned()))
}

/// Parses `2:on_sale` into a reserve with a count, and `20%:on_sale` into one with a share.
fn parse_reserve(text: &str) -> Result<v1::Reserve, &'static str> {
    const EXPECTED: &str = "it must begin with a whole number or a percentage, and a colon";
    let (size, filter) = text.split_once(':').ok_or(EXPECTED)?;
    let mut reserve = v1::Reserve { filter: filter.to_owned(), count: None, share: None, when: None };
    match size.trim().strip_suffix('%') {
        Some(percent) => reserve.share = Some(percent.trim().parse::<f64>().map_err(|_| EXPECTED)? / 100.0),
        None => reserve.count = Some(size.trim().parse().map_err(|_| EXPECTED)?),
    }
    Ok(reserve)
}

impl QueryFlags {
    /// Builds a request from the flags. The caller sets the user or the items.
    pub(super) fn to_request(&self) -> v1::RecommendRequest {
        self.to_request_with_options(self.options.0.clone())
    }

    fn to_request_with_options(&self, rules: BusinessRules) -> v1::RecommendRequest {
        let v1::Scenario { n, filter, ranking_options, .. } = Scenario { revision: 0, rules }.into();
        let ranking_options = v1::RankingOptions {
            boost: self
                .boost
                .iter()
                .cloned()
                .map(|(factor, filter)| v1::Boost { filter, factor, when: None })
                .collect(),
            pins: self
                .pin
                .iter()
                .cloned()
                .map(|(position, item_id)| v1::Pin { item_id, position, when: None })
                .collect(),
            reserve: self.reserve.clone(),
            caps: self.cap.iter().cloned().map(|(max, by)| v1::Cap { by, max, within: None, when: None }).collect(),
            ..ranking_options.unwrap_or_default()
        };
        v1::RecommendRequest {
            n: n.unwrap_or(0),
            scenario: self.scenario.clone().unwrap_or_default(),
            filter,
            ranking_options: Some(ranking_options),
            exclude_ids: self.exclude.clone(),
            cursor: self.cursor.clone().unwrap_or_default(),
            ..v1::RecommendRequest::default()
        }
    }
}

impl PopularQueryFlags {
    /// Builds a request from all flags but the category.
    pub fn to_request(&self) -> v1::RecommendRequest {
        self.list.to_request_with_options(self.options.0.with_defaults(&self.list.options.0))
    }
}

impl UserQueryFlags {
    /// Builds a request from the flags. `user_id` is empty to recommend for the basket alone.
    pub fn to_request(&self, user_id: String) -> v1::RecommendRequest {
        v1::RecommendRequest {
            item_id: self.page_item.clone().unwrap_or_default(),
            item_ids: self.basket.clone(),
            ..self.list.to_request(user_id)
        }
    }
}

impl PersonalQueryFlags {
    /// Builds a request from the flags. `user_id` is empty for a list without a user.
    pub(super) fn to_request(&self, user_id: String) -> v1::RecommendRequest {
        let mut request = self.list.to_request_with_options(self.options.0.with_defaults(&self.list.options.0));
        request.context.extend(self.context.clone());
        request.candidate_scores.clone_from(&self.candidate_scores);
        v1::RecommendRequest { user_id, at_ms: self.at, candidates: self.candidates.clone(), ..request }
    }
}
