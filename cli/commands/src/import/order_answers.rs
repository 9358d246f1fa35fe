//! Asks the questions of an import of orders, and has the collection remember the answers.

use crate::error::{CliError, Result, is_transient};
use crate::import::command_line::ImportCommandLine;
use crate::import::pipeline::{PipelineOptions, with_resume_hint};
use crate::import::sender::ImportTarget;
use crate::output::single_line;
use docent_api::uploads::{OrderQuestion, OrderQuestionKind};
use docent_backup::schema;
use docent_client::ClusterClient;
use docent_ingest::plausibility::shell_quote;
use docent_types::schema::Schema;
use docent_types::schema::orders::{AmountMeaning, OrderSettings, StatusMeaning, find_time_zone};
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;

/// Answers about orders, which the collection remembers.
#[derive(Debug, clap::Args)]
pub struct OrderAnswerFlags {
    /// Zone of the times that state none in events, orders and databases, such as Europe/Berlin; the collection remembers it
    #[arg(long, global = true, value_name = "ZONE", value_parser = parse_zone)]
    time_zone: Option<String>,
    /// What a status of orders means: sale, unpaid, cancelled or returned; may be repeated, and is remembered
    #[arg(long, global = true, value_name = "STATUS=MEANING", value_parser = parse_answer::<StatusMeaning>)]
    status: Vec<(String, StatusMeaning)>,
    /// What a column of orders holds: price, line_total, line_paid, line_discount, discount_percent, order_discount,
    /// order_paid, order_total, shipping, tax, refund or ignore; may be repeated, and is remembered
    #[arg(long, global = true, value_name = "COLUMN=MEANING", value_parser = parse_answer::<AmountMeaning>)]
    amount: Vec<(String, AmountMeaning)>,
}

fn parse_zone(name: &str) -> Result<String, String> {
    let zone = find_time_zone(name).map_err(|error| error.message)?;
    Ok(zone.iana_name().unwrap_or(name).to_owned())
}

fn parse_answer<T: FromStr<Err: Display>>(text: &str) -> Result<(String, T), String> {
    let answer = text.rsplit_once('=').filter(|(name, _)| !name.is_empty());
    let (name, meaning) = answer.ok_or("write the name, an equals sign and the meaning")?;
    Ok((name.to_owned(), meaning.parse().map_err(|error: T::Err| error.to_string())?))
}

impl OrderAnswerFlags {
    pub fn answers(&self) -> OrderSettings {
        OrderSettings {
            time_zone: self.time_zone.clone(),
            statuses: self.status.iter().cloned().collect(),
            amounts: self.amount.iter().cloned().collect(),
        }
    }
}

/// Returns the collection's schema, and its settings of orders with `answers` in place of earlier ones.
pub async fn fetch_settings(
    cluster: &ClusterClient,
    answers: Option<&OrderSettings>,
) -> Result<(Schema, OrderSettings)> {
    let schema = schema::fetch(cluster).await?.into_schema()?;
    let mut settings = schema.orders.clone().unwrap_or_default();
    answers.into_iter().for_each(|answers| settings.extend(answers));
    Ok((schema, settings))
}

/// Like [`fetch_settings`] for an import, which waits for the cluster as it does with a batch. A dry run works without
/// a cluster, and then gets no schema.
pub async fn fetch_for_import(
    target: &ImportTarget<'_>,
    options: PipelineOptions,
) -> Result<(Option<Schema>, OrderSettings)> {
    let started = Instant::now();
    loop {
        match fetch_settings(target.cluster, target.answers).await {
            Ok((schema, settings)) => return Ok((Some(schema), settings)),
            Err(_) if target.is_dry_run => return Ok((None, target.answers.cloned().unwrap_or_default())),
            Err(failure) if is_transient(&failure.error) && started.elapsed() < options.retry_timeout => {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Err(failure) => return Err(with_resume_hint(failure)),
        }
    }
}

/// Adds answers to the schema. Returns true if that has changed it.
///
/// # Errors
/// The key may not change the schema, an upgrade is not finalized, or the coordinators are unreachable.
pub async fn remember(target: &ImportTarget<'_>, answers: &OrderSettings) -> Result<bool> {
    if *answers == OrderSettings::default() || target.is_dry_run || target.is_undo {
        return Ok(false);
    }
    let (earlier, settings) = fetch_settings(target.cluster, Some(answers)).await?;
    let schema = Schema { orders: Some(settings), ..earlier.clone() };
    if schema == earlier {
        return Ok(false);
    }
    schema::apply(target.cluster, (&schema).into(), false).await?;
    if let Some(entry) = target.registry_entry {
        entry.record_declarations(&earlier, &schema).await;
    }
    Ok(true)
}

/// Returns the note on a failure of [`remember`].
pub fn describe_failure(failure: &CliError) -> String {
    format!("the answers hold for this command, but the collection does not remember them: {}", failure.error.message)
}

/// Returns the error that asks `questions` about the source `name`. Each command in its hint has a line of its own.
pub fn ask(name: &str, questions: &[OrderQuestion], effect: &str) -> CliError {
    let command = |status: StatusMeaning| {
        let flags = questions.iter().map(|OrderQuestion { kind, subject, choices, .. }| {
            let (flag, answer) = match kind {
                OrderQuestionKind::Status => ("status", format!("{subject}={status}")),
                OrderQuestionKind::Amount => ("amount", format!("{subject}={}", choices[0])),
                // This machine's zone says nothing about the shop's, so the command must not run as it is printed.
                OrderQuestionKind::TimeZone => ("time-zone", "ZONE".to_owned()),
            };
            // Control characters do not count when names are compared.
            format!("--{flag}={}", shell_quote(&answer.replace(char::is_control, " ")))
        });
        ImportCommandLine::from_process().with_flags(&flags.collect::<Vec<_>>().join(" "))
    };
    let mut hint = format!("{effect}; the collection will remember the answers");
    for OrderQuestion { kind, subject, choices, .. } in questions {
        match kind {
            OrderQuestionKind::Status => {}
            OrderQuestionKind::Amount => {
                hint += &format!("\n     {} may be {}", single_line(subject), choices.join(" or "))
            }
            OrderQuestionKind::TimeZone => {
                hint += "\n     replace ZONE with the zone in which the shop writes its times, such as Europe/Berlin";
            }
        }
    }
    if questions.iter().any(|question| question.kind == OrderQuestionKind::Status) {
        hint += "\n     each status may be sale, unpaid, cancelled or returned";
        hint += &format!("\n     if none is a sale, run\n       {}", command(StatusMeaning::Unpaid));
        hint += &format!("\n     if all are sales, run\n       {}", command(StatusMeaning::Sale));
    } else {
        hint += &format!("\n     to answer, run\n       {}", command(StatusMeaning::Sale));
    }
    let messages: Vec<&str> = questions.iter().map(|question| question.message.as_str()).collect();
    CliError::usage(format!("{name}: {}", messages.join("; "))).with_hint(hint)
}
