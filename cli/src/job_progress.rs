//! Describes a training job's progress in plain words, such as "step 2 of 6: counting item pairs, 38 %".
//!
//! The API reports low-level phases, which repeat for every model that a job trains. They are mapped to six steps:
//! load the data, train without the holdout, train the ranker, evaluate, train on all data, and publish. A job skips
//! the steps that its settings do not need.

use crate::output::ProgressReporter;
use docent_proto::v1;
use std::collections::BTreeSet;

const STEP_COUNT: u32 = 6;

/// What a phase of the API means to a user.
struct PhaseDescription<'a> {
    /// The earliest step in which the phase occurs, counted from 1.
    step: u32,
    activity: &'a str,
    /// Whether the reported epoch measures the progress of this phase.
    counts_epochs: bool,
}

fn describe_phase(phase: &str) -> PhaseDescription<'_> {
    let (step, activity, counts_epochs) = match phase {
        "load" | "link" => (1, "loading interactions", false),
        "train to evaluate" => (2, "training embeddings", true),
        "count to evaluate" => (2, "counting item pairs", true),
        "weigh" => (3, "training the ranker", false),
        "evaluate" => (4, "evaluating on held-out data", false),
        "train" => (5, "training embeddings on all data", true),
        "count" => (5, "counting item pairs on all data", true),
        "publish" => (6, "publishing the model", false),
        // A newer cluster may report a phase that this binary does not know.
        unknown => (1, unknown, false),
    };
    PhaseDescription { step, activity, counts_epochs }
}

/// Returns a suffix such as ", 38 %", or an empty string for a phase whose progress is not measured.
fn percent_suffix(progress: &v1::JobProgress) -> String {
    if !describe_phase(&progress.phase).counts_epochs || progress.epochs == 0 {
        return String::new();
    }
    format!(", {} %", (200 * progress.epoch + progress.epochs) / (2 * progress.epochs))
}

/// Describes what a job is doing, such as "counting item pairs, 38 %".
pub(crate) fn describe_activity(progress: &v1::JobProgress) -> String {
    format!("{}{}", describe_phase(&progress.phase).activity, percent_suffix(progress))
}

/// Prints a line whenever a job starts a new activity, and keeps a status line up to date in between.
pub(crate) struct JobProgressPrinter {
    reporter: ProgressReporter,
    attempt: u64,
    /// The highest step of this attempt so far. Later steps load data again, which must not move the count back.
    step: u32,
    /// The activities that were already printed in this attempt.
    printed_headlines: BTreeSet<String>,
    /// The waiting reasons that were printed, without their digits, so that a changing number adds no line.
    waiting_reasons: BTreeSet<String>,
}

impl JobProgressPrinter {
    pub(crate) fn new() -> JobProgressPrinter {
        JobProgressPrinter {
            reporter: ProgressReporter::new("training", 0),
            attempt: 1,
            step: 1,
            printed_headlines: BTreeSet::new(),
            waiting_reasons: BTreeSet::new(),
        }
    }

    /// Shows the latest state of the job.
    pub(crate) fn update(&mut self, job: &v1::Job) {
        let reason = job.waiting_reason.replace(|character: char| character.is_ascii_digit(), "");
        if !reason.is_empty() && self.waiting_reasons.insert(reason) {
            self.reporter.print_note(format!("   job {} is waiting: {}", job.id, job.waiting_reason));
        }

        if job.attempt > self.attempt {
            self.reporter.print_note(format!("   job {} was restarted (attempt {})", job.id, job.attempt));
            self.attempt = job.attempt;
            self.step = 1;
            self.printed_headlines.clear();
        }

        let Some(progress) = &job.progress else {
            self.reporter.update(0, format!("job {} is {}", job.id, job.state));
            return;
        };
        let headline = self.advance_to(&progress.phase);
        if self.printed_headlines.insert(headline.clone()) {
            self.reporter.announce(&headline);
        }
        self.reporter.update(0, format!("{headline}{}", percent_suffix(progress)));
    }

    /// Moves to the step of `phase`, unless the job is already past it, and returns the text that names both.
    fn advance_to(&mut self, phase: &str) -> String {
        let description = describe_phase(phase);
        self.step = self.step.max(description.step);
        format!("step {} of {STEP_COUNT}: {}", self.step, description.activity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_phases_with_epochs_show_a_percentage() {
        let progress = |phase: &str| v1::JobProgress { phase: phase.into(), epoch: 3, epochs: 8, ..Default::default() };
        assert_eq!(describe_activity(&progress("count to evaluate")), "counting item pairs, 38 %");
        assert_eq!(describe_activity(&progress("weigh")), "training the ranker");
        assert_eq!(describe_activity(&progress("a new phase")), "a new phase");
    }

    #[test]
    fn the_step_never_moves_back() {
        let mut printer = JobProgressPrinter::new();
        assert_eq!(printer.advance_to("load"), "step 1 of 6: loading interactions");
        assert_eq!(printer.advance_to("train"), "step 5 of 6: training embeddings on all data");
        assert_eq!(printer.advance_to("load"), "step 5 of 6: loading interactions");
    }
}
