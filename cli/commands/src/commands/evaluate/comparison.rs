//! `docent evaluate --candidate`: compares candidates on the same held-out events, and prints the report.

use crate::commands::train;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::model_versions;
use crate::output;
use docent_api::comparisons::ComparedUser;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::comparison::CandidateInput;
use docent_types::listing::MAX_PAGE_LIMIT;
use docent_types::opt_out_periods::format_time;
use docent_types::schema::attribute::parse_time_ms;
use docent_types::training::{RawSettings, SettingValue};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// The number of users with changed lists that the report shows.
const SHOWN_USERS: u32 = 5;
/// The number of items of each of their lists.
const SHOWN_ITEMS: usize = 5;
/// The id of the group of the flags that start a comparison or name one.
pub(super) const COMPARISON_FLAG_GROUP: &str = "comparison";

/// The flags of a comparison.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Comparison")]
pub(super) struct ComparisonArgs {
    /// A candidate to compare with the first, given 2 to 8 times: `default`, `version=N`, `version=live`, or changes
    /// with commas between them, such as dim=32,weights.like=4,item_attributes.size=tags,name=heavy
    #[arg(long = "candidate", value_name = "CHANGES", value_parser = parse_candidate, group = COMPARISON_FLAG_GROUP)]
    candidates: Vec<CandidateFlag>,
    /// Hold out the events from this time or date in UTC on [default: about the last tenth]
    #[arg(long, value_name = "TIME", value_parser = parse_cut, requires = "candidates")]
    cut: Option<i64>,
    /// Compare on a sample of this many users if more have held-out likes [default: 10000]
    #[arg(long, value_name = "N", requires = "candidates")]
    users_max: Option<u32>,
    /// Show the comparison that this job runs or has run
    #[arg(long, group = COMPARISON_FLAG_GROUP)]
    job: Option<u64>,
    /// Write every user's lists and held-out likes to this file, as JSON Lines
    #[arg(long, value_name = "FILE", requires = COMPARISON_FLAG_GROUP)]
    lists: Option<PathBuf>,
}

impl ComparisonArgs {
    pub(super) fn is_requested(&self) -> bool {
        !self.candidates.is_empty() || self.job.is_some()
    }
}

/// The value of one `--candidate`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CandidateFlag {
    text: String,
    input: CandidateInput,
    is_live_version: bool,
}

/// Parses the value of `--cut` into Unix milliseconds.
pub fn parse_cut(text: &str) -> std::result::Result<i64, &'static str> {
    // A bare year or a date without hyphens would otherwise be a moment of 1970.
    let is_short_number = text.len() <= 10 && text.bytes().all(|byte| byte.is_ascii_digit());
    let cut_ms = parse_time_ms(text).filter(|_| !is_short_number);
    cut_ms.ok_or("must be a date such as 2026-01-31, a time such as 2026-01-31T18:00:00Z, or milliseconds since 1970")
}

/// Parses the value of one `--candidate`.
pub fn parse_candidate(text: &str) -> std::result::Result<CandidateFlag, String> {
    let mut flag = CandidateFlag { text: text.to_owned(), ..CandidateFlag::default() };
    if text == "default" {
        return Ok(flag);
    }
    let mut keys = Vec::new();
    for change in text.split(',') {
        let (key, value) = change.split_once('=').ok_or("write `default`, or KEY=VALUE with commas between them")?;
        let key = key.trim();
        if keys.contains(&key) {
            return Err(format!("it has {key} twice"));
        }
        keys.push(key);
        flag.set(key, value.trim())?;
    }
    Ok(flag)
}

impl CandidateFlag {
    fn set(&mut self, key: &str, value: &str) -> std::result::Result<(), String> {
        let input = &mut self.input;
        match (key, key.split_once('.')) {
            ("name", _) => input.name = Some(value.to_owned()),
            ("version", _) if value == "live" => self.is_live_version = true,
            ("version", _) => input.version = Some(value.parse().map_err(|_| "version must be a number or `live`")?),
            (_, Some(("weights", event_type))) => {
                input
                    .weights
                    .insert(event_type.to_owned(), value.parse().map_err(|_| format!("{key} must be a number"))?);
            }
            (_, Some(("item_attributes", name))) => {
                input.item_attributes.insert(name.to_owned(), value.to_owned());
            }
            (_, Some(("user_attributes", name))) => {
                input.user_attributes.insert(name.to_owned(), value.to_owned());
            }
            (_, Some(_)) => return Err(format!("{key} must begin with weights, item_attributes or user_attributes")),
            (_, None) => {
                input.settings.0.insert(key.replace('-', "_"), parse_setting_value(value));
            }
        }
        Ok(())
    }

    /// Returns the candidate. Unless it is a stored version, it also has the settings that all candidates share.
    pub fn to_input(&self, shared_settings: &RawSettings, live_version: Option<u64>) -> Result<CandidateInput> {
        let mut input = self.input.clone();
        if self.is_live_version {
            input.version = Some(live_version.ok_or_else(|| CliError::failed("no model version is live"))?);
        }
        if input.version.is_none() {
            for (key, value) in &shared_settings.0 {
                input.settings.0.entry(key.clone()).or_insert_with(|| value.clone());
            }
        }
        Ok(input)
    }
}

/// Infers a value's type from its text. The cluster checks it against the setting.
fn parse_setting_value(text: &str) -> SettingValue {
    if let Ok(flag) = text.parse() {
        SettingValue::Flag(flag)
    } else if let Ok(integer) = text.parse() {
        SettingValue::Integer(integer)
    } else if let Ok(number) = text.parse() {
        SettingValue::Number(number)
    } else {
        SettingValue::Text(text.to_owned())
    }
}

/// Starts the comparison unless it exists, waits for it, and prints its report.
pub(super) async fn run(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    args: &ComparisonArgs,
    shared_settings: &RawSettings,
) -> Result<()> {
    let id = match args.job {
        Some(_) if !shared_settings.0.is_empty() => return Err(CliError::usage("--job takes no settings")),
        Some(id) => id,
        None => start(cluster, args, shared_settings).await?,
    };
    let job = train::wait_for_job(cluster, id).await?;
    let Some(v1::Comparison { candidates, report: Some(report), .. }) = &job.comparison else {
        return Err(CliError::failed(format!("job {id} is not a comparison")));
    };

    let changed_users = match fetch_users(cluster, id, SHOWN_USERS, String::new()).await {
        Ok(page) => Vec::from_iter(page.users.into_iter().map(http_types::compared_user)),
        Err(error) => {
            output::print_note(format!("the users whose lists changed most cannot be shown: {}", error.error.message));
            Vec::new()
        }
    };
    if flags.is_json() {
        output::print_json(&serde_json::json!({ "job": http_types::job(&job)?, "changed_users": changed_users }));
    } else {
        let names = Vec::from_iter(candidates.iter().map(v1::ComparisonCandidate::name));
        for (name, flag) in names.iter().zip(&args.candidates) {
            output::print_line(format!("{name}: {}", flag.text));
        }
        print_figures(report);
        print_changed_users(&changed_users, &names);
        report.warnings.iter().for_each(|warning| output::print_line(format!("warning: {warning}")));
        output::print_line(&report.summary);
    }
    match &args.lists {
        Some(path) => write_lists(cluster, id, path).await,
        None => Ok(()),
    }
}

async fn start(cluster: &ClusterClient, args: &ComparisonArgs, shared_settings: &RawSettings) -> Result<u64> {
    let mut live_version = None;
    if args.candidates.iter().any(|candidate| candidate.is_live_version) {
        let models = model_versions::fetch_all(cluster).await?;
        live_version = models.iter().find(|model| model.state == "live").map(|model| model.version);
    }
    let mut request =
        v1::StartComparisonRequest { candidates: Vec::new(), cut_ms: args.cut, users_max: args.users_max };
    for candidate in &args.candidates {
        request.candidates.push(candidate.to_input(shared_settings, live_version)?.into());
    }
    let id = cluster.call_at_most_once(GrpcClient::start_comparison, request).await?.id;
    output::print_note(format!("job {id} compares the candidates; `docent evaluate --job {id}` shows it again"));
    Ok(id)
}

async fn fetch_users(
    cluster: &ClusterClient,
    job: u64,
    limit: u32,
    cursor: String,
) -> Result<v1::ListComparedUsersResponse> {
    let request = v1::ListComparedUsersRequest { job, limit, cursor, pseudonymous: false };
    Ok(cluster.call_idempotent(GrpcClient::list_compared_users, request).await?)
}

fn print_figures(report: &v1::ComparisonReport) {
    if let Some(cut_ms) = report.cut_ms {
        output::print_line(format!("held out: the events from {} on", format_time(cut_ms)));
    }
    let header = ["list", "likes", "users", "candidate", "NDCG@20", "difference"];
    let mut rows = Vec::new();
    for of_list in report.figures.chunk_by(|a, b| a.list == b.list && a.likes == b.likes) {
        for (index, figure) in of_list.iter().enumerate() {
            let mut row = vec![String::new(); 3];
            if index == 0 {
                row = vec![figure.list.clone(), figure.likes.clone(), figure.users.to_string()];
            }
            row.extend([figure.candidate.clone(), format!("{:.4}", figure.ndcg), format_difference(figure)]);
            rows.push(row);
        }
    }
    output::print_table(&header, &["users", "NDCG@20"], rows);
}

fn format_difference(figure: &v1::ComparisonFigure) -> String {
    match (figure.difference, figure.margin) {
        (None, _) => String::new(),
        (Some(difference), None) => format!("{difference:+.4}, too few users to tell"),
        (Some(difference), Some(margin)) if difference > margin => format!("{difference:+.4} ±{margin:.4} better"),
        (Some(difference), Some(margin)) if difference < -margin => format!("{difference:+.4} ±{margin:.4} worse"),
        (Some(difference), Some(margin)) => format!("{difference:+.4} ±{margin:.4}"),
    }
}

fn print_changed_users(users: &[ComparedUser], names: &[&str]) {
    let mut rows = Vec::new();
    for user in users.iter().filter(|user| user.change > 0.0) {
        for (index, (list, name)) in user.lists.iter().zip(names).enumerate() {
            let mut row = vec![String::new(); 2];
            if index == 0 {
                row = vec![user.user_id.clone(), format!("{:.0} %", 100.0 * user.change)];
            }
            let first_items = &list.item_ids[..list.item_ids.len().min(SHOWN_ITEMS)];
            row.extend([(*name).to_owned(), format!("{:.2}", list.ndcg), first_items.join(", ")]);
            rows.push(row);
        }
    }
    if !rows.is_empty() {
        let header = ["most changed user", "changed", "candidate", "NDCG@20", "first discoveries"];
        output::print_table(&header, &["changed", "NDCG@20"], rows);
    }
}

/// Fetches all users before it creates the file, so that a failure leaves no part of them.
async fn write_lists(cluster: &ClusterClient, job: u64, path: &Path) -> Result<()> {
    let mut users = Vec::new();
    let mut omitted_count = 0;
    let mut cursor = String::new();
    loop {
        let page = fetch_users(cluster, job, MAX_PAGE_LIMIT, cursor).await?;
        users.extend(page.users.into_iter().map(http_types::compared_user));
        omitted_count += page.omitted_users;
        cursor = page.next_cursor;
        if cursor.is_empty() {
            break;
        }
    }
    if omitted_count > 0 {
        output::print_note(format!("users left out because they opted out, or were erased or merged: {omitted_count}"));
    }
    write_json_lines(path, &users)
        .map_err(|error| CliError::failed(format!("cannot write {}: {error}", path.display())))
}

fn write_json_lines(path: &Path, users: &[ComparedUser]) -> std::io::Result<()> {
    let mut file = BufWriter::new(std::fs::File::create(path)?);
    for user in users {
        serde_json::to_writer(&mut file, user)?;
        file.write_all(b"\n")?;
    }
    file.flush()
}
