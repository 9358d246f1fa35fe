//! `docent tune start|list|show|remove`.

use crate::commands::train;
use crate::commands::training_flags::JobArgs;
use crate::error::{CliError, Result};
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::http_types;
use crate::model_summary;
use crate::output::{self, ProgressReporter};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// The polling interval while waiting for a study.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Subcommands of `docent tune`, which runs hyperparameter searches (studies) on held-out data.
#[derive(Debug, clap::Subcommand)]
pub enum TuneCommand {
    /// Start a search. It ends by training with the best settings, unless both --no-activate and --no-refit are given
    Start(Box<StartStudyArgs>),
    /// List the searches
    List,
    /// Show a search's trials, best first
    Show {
        /// The search's name
        name: String,
    },
    /// Remove a search and cancel its running trial; the final job with its best settings continues
    Remove {
        /// The search's name
        name: String,
    },
}

/// Flags of `docent tune start`.
#[derive(Debug, clap::Args)]
pub struct StartStudyArgs {
    /// Name of the search: 1 to 64 characters from a-z, 0-9, - and _
    name: String,
    /// Setting and its range or values: regularization=0.001..0.1:log, power=0.5..2, dim=32,64,128; may be repeated
    #[arg(long = "search", required = true, value_name = "SETTING=VALUES", value_parser = parse_dimension)]
    space: Vec<v1::Dimension>,
    /// Number of trials, 1 to 100; the first uses the settings as given
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100))]
    trials: u32,
    /// Metric to maximize: ndcg, recall, hr, mrr or map, followed by @10 or @20
    #[arg(long, default_value = "ndcg@20")]
    metric: String,
    /// Show progress and wait until all trials have finished
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    job: JobArgs,
}

fn parse_number(text: &str) -> std::result::Result<f64, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a number"))
}

/// Parses `setting=low..high`, `setting=low..high:log` or `setting=a,b,c`.
pub fn parse_dimension(text: &str) -> std::result::Result<v1::Dimension, String> {
    let (setting, values) = text.split_once('=').ok_or("write it as setting=low..high or setting=a,b,c")?;
    let setting = setting.replace('-', "_");
    let log = values.ends_with(":log");
    let range = values.strip_suffix(":log").unwrap_or(values);
    match range.split_once("..") {
        Some((low, high)) => {
            Ok(v1::Dimension { setting, low: parse_number(low)?, high: parse_number(high)?, log, one_of: Vec::new() })
        }
        None if log => Err("a list of choices cannot be logarithmic".to_owned()),
        None => {
            let one_of = range.split(',').map(parse_number).collect::<std::result::Result<_, _>>()?;
            Ok(v1::Dimension { setting, one_of, ..v1::Dimension::default() })
        }
    }
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &TuneCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        TuneCommand::Start(args) => start_study(flags, &cluster, args).await?,
        TuneCommand::List => {
            let studies = fetch_studies(&cluster).await?;
            if flags.is_json() {
                output::print_json(&json!({ "studies": studies.iter().map(http_types::study).collect::<Vec<_>>() }));
            } else {
                print_studies(&studies);
            }
        }
        TuneCommand::Show { name } => print_study(flags, &find_study(&cluster, name).await?),
        TuneCommand::Remove { name } => {
            let request = v1::RemoveStudyRequest { name: name.clone() };
            cluster.call_at_most_once(GrpcClient::remove_study, request).await?;
            print_confirmation(flags, &format!("study {name} is removed"));
        }
    }
    Ok(())
}

async fn start_study(flags: &GlobalFlags, cluster: &ClusterClient, args: &StartStudyArgs) -> Result<()> {
    let study = v1::Study {
        name: args.name.clone(),
        settings: Some(args.job.settings()),
        space: args.space.clone(),
        trials: args.trials,
        metric: args.metric.clone(),
        ..v1::Study::default()
    };
    let request = v1::StartStudyRequest { study: Some(study) };
    let started = cluster.call_idempotent(GrpcClient::start_study, request).await?;
    if !args.wait {
        if flags.is_json() {
            output::print_json(&http_types::study(&started));
        } else {
            output::print_suggestion(format!(
                "study {0} tries {1} settings; follow it with `docent tune show {0}`",
                started.name, started.trials
            ));
        }
        return Ok(());
    }
    let finished = wait_for_study(cluster, &args.name).await?;
    print_study(flags, &finished);
    if finished.best_job != 0 {
        let (job, model) = train::wait_for_model(cluster, finished.best_job, args.job.should_activate()).await?;
        if !flags.is_json() {
            output::print_line(model_summary::format_summary(&job, &model));
        }
    }
    Ok(())
}

/// Prints each trial as it finishes, and returns the study when all have.
async fn wait_for_study(cluster: &ClusterClient, name: &str) -> Result<v1::Study> {
    let mut progress = ProgressReporter::new("trials", 0);
    let mut last_response_at = Instant::now();
    let mut printed_count = 0;
    loop {
        match fetch_studies(cluster).await {
            Ok(studies) => {
                last_response_at = Instant::now();
                let study = studies.into_iter().find(|study| study.name == name);
                let study = study.ok_or_else(|| CliError::failed(format!("study {name} was removed")))?;
                for trial in study.trial_results.iter().filter(|trial| trial.is_finished).skip(printed_count) {
                    progress.print_note(format!(
                        "  {} {}  {}",
                        study.metric,
                        format_score(trial),
                        format_trial_settings(trial)
                    ));
                    printed_count += 1;
                }
                if study.is_finished {
                    return Ok(study);
                }
                progress.update(0, format!("{printed_count} of {} tried", study.trials));
            }
            Err(error) => train::tolerate_transient_error(error, last_response_at)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_studies(cluster: &ClusterClient) -> docent_types::Result<Vec<v1::Study>> {
    Ok(cluster.call_idempotent(GrpcClient::list_studies, v1::ListStudiesRequest {}).await?.studies)
}

async fn find_study(cluster: &ClusterClient, name: &str) -> Result<v1::Study> {
    let found = fetch_studies(cluster).await?.into_iter().find(|study| study.name == name);
    found.ok_or_else(|| CliError::failed(format!("there is no study {name:?}; see `docent tune list`")))
}

fn format_score(trial: &v1::Trial) -> String {
    match (trial.score, trial.is_finished) {
        (Some(score), _) => format!("{score:.5}"),
        (None, true) => "failed".to_owned(),
        (None, false) => "running".to_owned(),
    }
}

fn format_trial_settings(trial: &v1::Trial) -> String {
    if trial.values.is_empty() {
        return "as given".to_owned();
    }
    trial.values.iter().map(|(name, value)| format!("{name} {value:.6}")).collect::<Vec<_>>().join(", ")
}

fn print_studies(studies: &[v1::Study]) {
    let rows = studies.iter().map(|study| {
        let best = study.trial_results.iter().filter_map(|trial| trial.score).reduce(f64::max);
        vec![
            study.name.clone(),
            model_summary::format_setting(study.settings.as_ref(), "algorithm"),
            format!("{} of {}", study.trial_results.iter().filter(|trial| trial.is_finished).count(), study.trials),
            best.map(|best| format!("{} {best:.5}", study.metric)).unwrap_or_default(),
            if study.best_job == 0 { String::new() } else { study.best_job.to_string() },
            output::format_time(study.created_ms),
        ]
    });
    output::print_table(&["study", "algorithm", "trials", "best", "final job", "created"], &[], rows);
}

fn print_study(flags: &GlobalFlags, study: &v1::Study) {
    if flags.is_json() {
        output::print_json(&http_types::study(study));
        return;
    }
    // Trials are numbered in the order in which they ran, and listed best first. Those without a score come last.
    let mut trials: Vec<(usize, &v1::Trial)> = study.trial_results.iter().enumerate().collect();
    trials.sort_by(|(_, left), (_, right)| score_or_lowest(right).total_cmp(&score_or_lowest(left)));
    let rows = trials.into_iter().map(|(index, trial)| {
        vec![(index + 1).to_string(), format_score(trial), format_trial_settings(trial), trial.job.to_string()]
    });
    output::print_table(&["trial", &study.metric, "settings", "job"], &["trial", "job"], rows);
}

fn score_or_lowest(trial: &v1::Trial) -> f64 {
    trial.score.unwrap_or(f64::NEG_INFINITY)
}
