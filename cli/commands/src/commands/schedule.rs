//! `docent schedule list|set|remove`.

use crate::commands::training_flags::JobArgs;
use crate::error::Result;
use crate::global_flags::{GlobalFlags, print_confirmation};
use crate::http_types;
use crate::model_summary;
use crate::output;
use docent_client::GrpcClient;
use docent_proto::v1;
use jiff::SignedDuration;
use serde_json::json;

/// Subcommands of `docent schedule`.
#[derive(Debug, clap::Subcommand)]
pub enum ScheduleCommand {
    /// List the schedules
    List,
    /// Create or replace a schedule. Requires --every, --after-events or both; whichever comes first starts a job
    Set(Box<SetScheduleArgs>),
    /// Remove a schedule; jobs that it already queued continue
    Remove {
        /// The schedule's name
        name: String,
    },
}

/// Flags of `docent schedule set`.
#[derive(Debug, clap::Args)]
#[group(id = "due", required = true, multiple = true, args = ["every", "after_events"])]
pub struct SetScheduleArgs {
    /// Name of the schedule: 1 to 64 characters from a-z, 0-9, - and _
    name: String,
    /// Interval between jobs, such as 6h, 90m or 36h30m. A job waits for the previous one to finish
    #[arg(long, value_parser = parse_duration_ms)]
    every: Option<u64>,
    /// Start a job once this many events have arrived since the last job was queued
    #[arg(long)]
    after_events: Option<u64>,
    #[command(flatten)]
    job: JobArgs,
}

/// Parses a duration such as `6h` into milliseconds.
pub(crate) fn parse_duration_ms(text: &str) -> std::result::Result<u64, String> {
    let duration: SignedDuration = text.parse().map_err(|error| format!("{error}; write it as 6h, 90m or 36h30m"))?;
    u64::try_from(duration.as_millis()).map_err(|_| "a duration must not be negative".to_owned())
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &ScheduleCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        ScheduleCommand::List => {
            let response = cluster.call_idempotent(GrpcClient::list_schedules, v1::ListSchedulesRequest {}).await?;
            print_schedules(flags, &response.schedules);
        }
        ScheduleCommand::Set(args) => {
            let schedule = v1::Schedule {
                name: args.name.clone(),
                settings: Some(args.job.settings()),
                every_ms: args.every,
                after_events: args.after_events,
                ..v1::Schedule::default()
            };
            let request = v1::SetScheduleRequest { schedule: Some(schedule) };
            let stored = cluster.call_idempotent(GrpcClient::set_schedule, request).await?;
            if flags.is_json() {
                output::print_json(&http_types::schedule(&stored));
            } else {
                output::print_line(format!(
                    "schedule {} trains {} {}",
                    stored.name,
                    algorithm_name(&stored),
                    describe_triggers(&stored)
                ));
            }
        }
        ScheduleCommand::Remove { name } => {
            let request = v1::RemoveScheduleRequest { name: name.clone() };
            cluster.call_at_most_once(GrpcClient::remove_schedule, request).await?;
            print_confirmation(flags, &format!("schedule {name} is removed"));
        }
    }
    Ok(())
}

fn algorithm_name(schedule: &v1::Schedule) -> String {
    model_summary::format_setting(schedule.settings.as_ref(), "algorithm")
}

/// Describes when a schedule starts a job, as in `every 6h or after 1,000 new events`.
fn describe_triggers(schedule: &v1::Schedule) -> String {
    let mut triggers = Vec::new();
    if let Some(interval_ms) = schedule.every_ms.and_then(|ms| i64::try_from(ms).ok()) {
        triggers.push(format!("every {:#}", SignedDuration::from_millis(interval_ms)));
    }
    if let Some(event_count) = schedule.after_events {
        triggers.push(format!("after {} new events", output::format_count(event_count)));
    }
    triggers.join(" or ")
}

fn print_schedules(flags: &GlobalFlags, schedules: &[v1::Schedule]) {
    if flags.is_json() {
        output::print_json(&json!({ "schedules": schedules.iter().map(http_types::schedule).collect::<Vec<_>>() }));
        return;
    }
    let rows = schedules.iter().map(|schedule| {
        let last_job = if schedule.last_job == 0 { "none yet".to_owned() } else { schedule.last_job.to_string() };
        vec![
            schedule.name.clone(),
            algorithm_name(schedule),
            describe_triggers(schedule),
            output::format_count(schedule.runs),
            last_job,
            output::format_time(schedule.since_ms),
        ]
    });
    let header = ["schedule", "algorithm", "due", "jobs", "last job", "since"];
    output::print_table(&header, &["jobs"], rows);
}
