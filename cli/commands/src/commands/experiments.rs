//! `docent experiments start|list|show|end|roll-out|remove`.

use crate::error::Result;
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::output;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::experiment::ExperimentMetric;

/// Subcommands of `docent experiments`.
#[derive(Debug, clap::Subcommand)]
pub enum ExperimentsCommand {
    /// List the experiments with their verdicts (the default command)
    List,
    /// Divide the users between a control and other arms
    Start(Box<StartArgs>),
    /// Show an experiment's results; they can be trusted however often you look
    Show {
        /// The experiment's name
        name: String,
    },
    /// End an experiment and keep its results
    End {
        /// The experiment's name
        name: String,
    },
    /// Give all users the winner's scenario and model version, and end the experiment
    RollOut {
        /// The experiment's name
        name: String,
        /// Roll out this arm, whatever the verdict is
        #[arg(long)]
        arm: Option<String>,
        /// Refuse unless the arm still has this fingerprint, from `docent experiments show NAME --output json`
        #[arg(long, value_name = "FINGERPRINT")]
        if_fingerprint: Option<String>,
        /// Roll the arm out even if its scenarios were edited after the experiment ended
        #[arg(long)]
        force: bool,
    },
    /// Delete an ended experiment with its results
    Remove {
        /// The experiment's name
        name: String,
    },
}

/// Arguments of `docent experiments start`.
#[derive(Debug, clap::Args)]
pub struct StartArgs {
    /// Name of the experiment: 1 to 64 characters from a-z, 0-9, - and _
    name: String,
    /// An arm, given 2 to 6 times; the first is the control. Keys: scenario, version or schedule, and weight. For
    /// example: --arm control:weight=9 --arm new:version=4,scenario=diverse
    #[arg(long = "arm", value_name = "NAME[:KEY=VALUE,...]", required = true, value_parser = parse_arm)]
    arms: Vec<v1::ArmRequest>,
    /// Limit the experiment to the requests that name this scenario
    #[arg(long)]
    scenario: Option<String>,
    /// The metric that decides the verdict [default: total_revenue or goal if the arms differ in list, or else clicks]
    #[arg(long, value_parser = ExperimentMetric::ALL.map(ExperimentMetric::name))]
    metric: Option<String>,
    /// Stop an arm that is clearly below the control on this metric
    #[arg(long, value_name = "METRIC", value_parser = ExperimentMetric::ALL.map(ExperimentMetric::name))]
    guardrail: Option<String>,
    /// Time after a click within which a purchase of that item counts: 1h to 90d [default: 7d]
    #[arg(long, value_name = "TIME")]
    attribution_window: Option<String>,
    /// Event types that are purchases [default: those of the schema]
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    purchase_types: Vec<String>,
    /// Event types that take a purchase back [default: cancel,refund,return]
    #[arg(long, value_name = "TYPES", value_delimiter = ',')]
    refund_types: Vec<String>,
    /// Also count the events of publishable keys and user tokens, which anybody can forge
    #[arg(long)]
    trust_browsers: bool,
    /// Only say how long the experiment would need at the recent traffic
    #[arg(long)]
    dry_run: bool,
}

fn parse_arm(text: &str) -> std::result::Result<v1::ArmRequest, String> {
    let (name, settings) = text.split_once(':').unwrap_or((text, ""));
    let mut arm = v1::ArmRequest { name: name.to_owned(), ..Default::default() };
    for setting in settings.split_terminator(',') {
        let not_a_number = |_| format!("{setting} needs a whole number");
        match setting.split_once('=') {
            Some(("scenario", name)) => arm.scenario = Some(name.to_owned()),
            Some(("schedule", name)) => arm.schedule = Some(name.to_owned()),
            Some(("version", number)) => arm.version = Some(number.parse().map_err(not_a_number)?),
            Some(("weight", number)) => arm.weight = Some(number.parse().map_err(not_a_number)?),
            _ => {
                return Err(format!(
                    "{setting:?} is not scenario=NAME, schedule=NAME, version=NUMBER or weight=NUMBER"
                ));
            }
        }
    }
    Ok(arm)
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: ExperimentsCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let experiment = match command {
        ExperimentsCommand::List => return list(flags, &cluster).await,
        ExperimentsCommand::Remove { name } => {
            let request = v1::RemoveExperimentRequest { name: name.clone() };
            cluster.call_at_most_once(GrpcClient::remove_experiment, request).await?;
            print_confirmation(flags, &format!("experiment {name} is removed"));
            return Ok(());
        }
        ExperimentsCommand::Start(args) => {
            let StartArgs {
                name,
                arms,
                scenario,
                metric,
                guardrail,
                attribution_window,
                purchase_types,
                refund_types,
                trust_browsers,
                dry_run,
            } = *args;
            let request = v1::StartExperimentRequest {
                name,
                scenario,
                arms,
                metric,
                attribution_window,
                guardrail,
                purchase_types,
                refund_types,
                trust_browsers,
            };
            if dry_run {
                return plan(flags, &cluster, request).await;
            }
            if !flags.is_json() {
                // A plan needs every user shard, but a start does not. The start reports an invalid request itself.
                match cluster.call_at_most_once(GrpcClient::plan_experiment, request.clone()).await {
                    Ok(plan) => print_plan(&plan, &request),
                    Err(_) => output::print_note("the duration could not be estimated; --dry-run says why"),
                }
            }
            cluster.call_idempotent(GrpcClient::start_experiment, request).await?
        }
        ExperimentsCommand::Show { name } => {
            cluster.call_idempotent(GrpcClient::get_experiment, v1::GetExperimentRequest { name }).await?
        }
        ExperimentsCommand::RollOut { name, arm, if_fingerprint, force } => {
            let request = v1::RollOutExperimentRequest { name, arm, if_fingerprint, force };
            cluster.call_idempotent(GrpcClient::roll_out_experiment, request).await?
        }
        ExperimentsCommand::End { name } => {
            cluster.call_idempotent(GrpcClient::end_experiment, v1::EndExperimentRequest { name }).await?
        }
    };
    if flags.is_json() {
        output::print_json(&experiment);
    } else {
        print_experiment(&experiment);
    }
    Ok(())
}

async fn plan(flags: &GlobalFlags, cluster: &ClusterClient, request: v1::StartExperimentRequest) -> Result<()> {
    let plan = cluster.call_idempotent(GrpcClient::plan_experiment, request.clone()).await?;
    if flags.is_json() {
        output::print_json(&plan);
    } else {
        print_plan(&plan, &request);
    }
    Ok(())
}

fn print_plan(plan: &v1::ExperimentPlan, request: &v1::StartExperimentRequest) {
    output::print_line(&plan.message);
    if plan.metrics.iter().any(|forecast| !forecast.durations.is_empty()) {
        let header = ["metric", "days until a difference shows", "what it proves"];
        output::print_multiline_table(&header, &[], plan.metrics.iter().map(forecast_row));
    }
    plan.warnings.iter().for_each(output::print_note);
    if request.metric.is_none() {
        output::print_line(format!("The metric that suits this collection's events is {}.", plan.suggested_metric));
    }
}

fn forecast_row(forecast: &v1::MetricForecast) -> Vec<String> {
    let mut lines = Vec::new();
    for duration in &forecast.durations {
        let days = output::format_count(duration.days.max(1).into());
        lines.push(format!("{days} if it is {:.0}%", 100.0 * duration.lift));
    }
    let durations = if lines.is_empty() { "too few events".to_owned() } else { lines.join("\n") };
    vec![forecast.metric.clone(), durations, forecast.interpretation.clone()]
}

async fn list(flags: &GlobalFlags, cluster: &ClusterClient) -> Result<()> {
    let response = cluster.call_idempotent(GrpcClient::list_experiments, v1::ListExperimentsRequest {}).await?;
    let experiments = &response.experiments;
    if flags.is_json() {
        output::print_json(&response);
        return Ok(());
    }
    if experiments.is_empty() {
        output::print_suggestion("no experiments; start one with `docent experiments start`");
        return Ok(());
    }
    let header = ["name", "started", "ended", "users", "metric", "verdict"];
    output::print_table(&header, &["users"], experiments.iter().map(experiment_row));
    for experiment in experiments {
        for warning in &experiment.warnings {
            output::print_note(format!("{}: {warning}", experiment.name));
        }
    }
    Ok(())
}

fn experiment_row(experiment: &v1::Experiment) -> Vec<String> {
    let conclusion = experiment.verdict.clone().unwrap_or_default();
    let verdict = match (conclusion.winner, conclusion.outcome.as_str()) {
        (Some(winner), _) => format!("{winner} wins"),
        (None, "invalid") => "sample ratio mismatch".to_owned(),
        (None, _) => "undecided".to_owned(),
    };
    vec![
        experiment.name.clone(),
        output::format_time(experiment.started_ms),
        experiment.ended_ms.map(output::format_time).unwrap_or_default(),
        output::format_count(experiment.arms.iter().map(|arm| arm.users).sum()),
        experiment.metric.clone(),
        verdict,
    ]
}

fn print_experiment(experiment: &v1::Experiment) {
    let name = &experiment.name;
    output::print_line(match experiment.ended_ms.zip(experiment.end_reason.as_ref()) {
        Some((ended_ms, reason)) => format!("experiment {name} ended at {}: {reason}", output::format_time(ended_ms)),
        None => format!("experiment {name} is running since {}", output::format_time(experiment.started_ms)),
    });
    let mut metrics = Vec::from(ExperimentMetric::ALL);
    metrics.retain(|metric| experiment.shown_metrics.iter().any(|name| name == metric.name()));
    let mut header = vec!["arm", "share", "serves", "users"];
    header.extend(metrics.iter().map(|metric| metric.label(experiment.goal.as_deref())));
    let rows = experiment.arms.iter().map(|arm| arm_row(arm, &metrics, experiment.is_revenue_comparable));
    output::print_multiline_table(&header, &["share", "users"], rows);
    if let Some(currency) = &experiment.currency {
        output::print_line(format!("revenue in {currency}"));
    }
    if let Some(counted_at_ms) = experiment.counted_at_ms {
        let time = output::format_time(counted_at_ms);
        output::print_line(format!(
            "counted at {time}; figures are per user, and differences have 95% intervals and allow for what users \
             did before they joined"
        ));
    }
    if let Some(verdict) = &experiment.verdict {
        output::print_line(&verdict.message);
    }
    if let Some(arm) = &experiment.rolled_out_arm {
        output::print_line(format!("Arm {arm} was given to all users."));
    }
    experiment.warnings.iter().for_each(output::print_note);
}

fn arm_row(arm: &v1::ExperimentArm, metrics: &[ExperimentMetric], is_revenue_comparable: bool) -> Vec<String> {
    let mut serves = match (arm.version, &arm.schedule) {
        (Some(version), _) => format!("version {version}"),
        (None, Some(schedule)) => format!("schedule {schedule}"),
        (None, None) => "the live version".to_owned(),
    };
    if let Some(scenario) = &arm.scenario {
        serves += &format!("\nscenario {scenario}");
    }
    let share = if arm.stopped_ms.is_some() { "stopped".to_owned() } else { format!("{:.1}%", 100.0 * arm.share) };
    let mut row = vec![arm.name.clone(), share, serves, output::format_count(arm.users)];
    for metric in metrics {
        let figures = match metric {
            ExperimentMetric::Clicks => &arm.clicks,
            ExperimentMetric::Goal => &arm.goal,
            ExperimentMetric::Purchases => &arm.purchases,
            ExperimentMetric::Revenue => &arm.revenue,
            ExperimentMetric::TotalRevenue => &arm.total_revenue,
        };
        let figures = figures.clone().unwrap_or_default();
        let comparison = figures.comparison.map(format_comparison).unwrap_or_default();
        row.push(format!("{:.3}{comparison}", figures.per_user));
    }
    if !is_revenue_comparable && !arm.by_currency.is_empty() {
        let per_user = |amount: fn(&v1::ArmRevenue) -> f64| {
            let lines = arm.by_currency.iter().map(|paid| {
                let currency = paid.currency.as_deref().unwrap_or("unstated");
                format!("{:.3} {currency}", amount(paid) / arm.users.max(1) as f64)
            });
            Vec::from_iter(lines).join("\n")
        };
        row.truncate(row.len() - 2);
        row.extend([per_user(|paid| paid.revenue), per_user(|paid| paid.total_revenue)]);
    }
    row
}

fn format_comparison(v1::ArmComparison { difference, interval, .. }: v1::ArmComparison) -> String {
    match interval {
        Some(interval) => format!(" ({difference:+.3})\n{:+.3} to {:+.3}", interval.low, interval.high),
        None => format!(" ({difference:+.3})\nno interval yet"),
    }
}
