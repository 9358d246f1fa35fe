//! Describes a training job's progress in plain words, such as "step 2 of 6: counting item pairs, 38 % (job 21 %
//! done, about 3 min left)".

use crate::output::{self, ProgressReporter};
use docent_proto::v1;
use std::collections::BTreeSet;

/// Returns a suffix such as ", 38 %", or an empty string for a phase that does not consist of epochs.
fn percent_suffix(progress: &v1::JobProgress) -> String {
    // Other phases repeat the epoch of the previous one, which would make the percentage jump back within a step.
    let has_epochs = progress.phase.starts_with("train") || progress.phase.starts_with("count_pairs");
    if !has_epochs || progress.epochs == 0 {
        return String::new();
    }
    let percent = 100.0 * f64::from(progress.epoch) / f64::from(progress.epochs);
    format!(", {} %", percent.round())
}

/// Describes what a job is doing, such as "counting item pairs, 38 %".
pub fn describe_activity(progress: &v1::JobProgress) -> String {
    format!("{}{}", progress.activity, percent_suffix(progress))
}

/// Describes how far a whole job is, such as "job 21 % done, about 3 min left".
pub fn describe_share(progress: &v1::JobProgress) -> String {
    let done = format!("job {} % done", (100.0 * progress.share).floor());
    match progress.remaining_seconds {
        None => done,
        Some(seconds) if seconds < 90.0 => format!("{done}, about {} s left", seconds.ceil()),
        Some(seconds) => format!("{done}, about {} min left", (seconds / 60.0).round()),
    }
}

/// Says why a job that asks to continue from an earlier version does not.
pub(crate) fn describe_full_run(job: &v1::Job) -> String {
    format!("job {} is a full run: {}", job.id, job.full_run_reason)
}

/// Names the candidate that a comparison is at, such as "candidate B, 2 of 3".
pub(crate) fn describe_candidate(comparison: &v1::Comparison) -> String {
    let name = comparison.candidates.get(comparison.current as usize).map_or("", v1::ComparisonCandidate::name);
    format!("candidate {name}, {} of {}", comparison.current + 1, comparison.candidates.len())
}

/// Prints a line whenever a job starts a new step. In between, a terminal shows a status line, and a log gets a line
/// every few seconds if the percentage has changed.
pub(crate) struct JobProgressPrinter {
    reporter: ProgressReporter,
    attempt: u64,
    /// The steps that were already printed in this attempt.
    printed_steps: BTreeSet<u32>,
    /// The waiting reasons that were printed, without their digits, so that a changing number adds no line.
    waiting_reasons: BTreeSet<String>,
    has_printed_full_run_reason: bool,
    /// The index of the comparison's candidate whose steps are being printed.
    candidate: Option<u32>,
}

impl JobProgressPrinter {
    pub(crate) fn new() -> JobProgressPrinter {
        JobProgressPrinter {
            reporter: ProgressReporter::new("", 0),
            attempt: 1,
            printed_steps: BTreeSet::new(),
            waiting_reasons: BTreeSet::new(),
            has_printed_full_run_reason: false,
            candidate: None,
        }
    }

    /// Shows the latest state of the job.
    pub(crate) fn update(&mut self, job: &v1::Job) {
        let reason = job.waiting_reason.replace(|character: char| character.is_ascii_digit(), "");
        if !reason.is_empty() && self.waiting_reasons.insert(reason) {
            for line in output::wrap_text(&format!("job {} is waiting: {}", job.id, job.waiting_reason)) {
                self.reporter.print_note(format!("   {line}"));
            }
        }

        if !job.full_run_reason.is_empty() && !self.has_printed_full_run_reason {
            for line in output::wrap_text(&describe_full_run(job)) {
                self.reporter.print_note(format!("   {line}"));
            }
            self.has_printed_full_run_reason = true;
        }

        // Each candidate has an attempt of its own, which is no restart.
        if let Some(comparison) = &job.comparison
            && self.candidate != Some(comparison.current)
        {
            self.reporter.print_note(format!("   {}", describe_candidate(comparison)));
            self.candidate = Some(comparison.current);
            self.attempt = job.attempt + u64::from(job.state == "queued");
            self.printed_steps.clear();
        }
        if job.attempt > self.attempt {
            self.reporter.print_note(format!("   job {} was restarted (attempt {})", job.id, job.attempt));
            self.attempt = job.attempt;
            self.printed_steps.clear();
        }

        let Some(progress) = &job.progress else {
            self.reporter.update(0, format!("job {} is {}", job.id, job.state));
            return;
        };
        // The history has the steps that started and ended since the last update.
        let earlier = job.progress_history.iter().filter_map(|sample| sample.progress.as_ref());
        for report in earlier.chain([progress]) {
            // Steps are numbered before the data shows whether they are needed, as for the sequence model.
            let next_step = self.printed_steps.last().map_or(report.step, |last| last + 1);
            for skipped_step in next_step..report.step {
                self.reporter.announce(&format!("step {skipped_step} of {}: not needed", report.steps));
            }
            if self.printed_steps.insert(report.step) {
                self.reporter.announce(&headline(report));
            }
        }
        self.reporter
            .update(0, format!("{}{} ({})", headline(progress), percent_suffix(progress), describe_share(progress)));
    }
}

/// Names a job's step, such as "step 2 of 6: counting item pairs".
fn headline(progress: &v1::JobProgress) -> String {
    match progress.steps {
        // The number of steps depends on the algorithm, which may be chosen only after the data is loaded.
        0 => format!("step {}: {}", progress.step, progress.activity),
        steps => format!("step {} of {steps}: {}", progress.step, progress.activity),
    }
}
