//! `docent schedule list|set|remove`.

use crate::cli::GlobalFlags;
use crate::client::{self, CallRetryPolicy, GrpcClient};
use crate::commands::training_flags::{self, JobArgs};
use crate::commands::users::print_confirmation;
use crate::error::Result;
use crate::json;
use crate::output;
use docent_proto::v1;
use jiff::SignedDuration;
use serde_json::json;

/// Training that begins by itself.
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

/// Milliseconds of a time such as `6h`.
fn parse_duration_ms(text: &str) -> std::result::Result<u64, String> {
    let time: SignedDuration = text.parse().map_err(|error| format!("{error}; write it as 6h, 90m or 36h30m"))?;
    u64::try_from(time.as_millis()).map_err(|_| "a duration must not be negative".to_owned())
}

/// Runs the subcommand.
pub async fn run(shared: &GlobalFlags, command: &ScheduleCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    match command {
        ScheduleCommand::List => {
            let call = |mut client: GrpcClient| async move { client.list_schedules(v1::ListSchedulesRequest {}).await };
            print_schedules(
                shared,
                &cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?.schedules,
            );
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
            let call = |mut client: GrpcClient| {
                let request = request.clone();
                async move { client.set_schedule(request).await }
            };
            let set = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
            match shared.is_json() {
                true => output::print_json(&json::write::schedule(&set)),
                false => output::print_line(format!(
                    "schedule {} trains {} {}",
                    set.name,
                    algorithm_name(&set),
                    describe_triggers(&set)
                )),
            }
        }
        ScheduleCommand::Remove { name } => {
            let call = |mut client: GrpcClient| {
                let request = v1::RemoveScheduleRequest { name: name.clone() };
                async move { client.remove_schedule(request).await }
            };
            cluster.call(CallRetryPolicy::Never, call).await.map_err(client::to_cli_error)?;
            print_confirmation(shared, &format!("schedule {name} is removed"));
        }
    }
    Ok(())
}

fn algorithm_name(schedule: &v1::Schedule) -> String {
    training_flags::format_setting(schedule.settings.as_ref(), "algorithm")
}

/// Describes the schedule's triggers.
fn describe_triggers(schedule: &v1::Schedule) -> String {
    let every = schedule.every_ms.and_then(|ms| i64::try_from(ms).ok()).map(SignedDuration::from_millis);
    let every = every.map(|time| format!("every {time:#}"));
    let events = schedule.after_events.map(|events| format!("after {} new events", output::format_count(events)));
    [every, events].into_iter().flatten().collect::<Vec<_>>().join(" or ")
}

fn print_schedules(shared: &GlobalFlags, schedules: &[v1::Schedule]) {
    if shared.is_json() {
        output::print_json(&json!({ "schedules": schedules.iter().map(json::write::schedule).collect::<Vec<_>>() }));
        return;
    }
    let rows = schedules.iter().map(|schedule| {
        let last = if schedule.last_job == 0 { "none yet".to_owned() } else { schedule.last_job.to_string() };
        vec![
            schedule.name.clone(),
            algorithm_name(schedule),
            describe_triggers(schedule),
            output::format_count(schedule.runs),
            last,
            output::format_time(schedule.since_ms),
        ]
    });
    let header = ["schedule", "algorithm", "due", "jobs", "last job", "since"];
    output::print_line(output::build_table(&header, &["jobs"], rows).to_string());
}
