//! Describes a training job's progress in plain words, such as "step 2 of 6: counting item pairs, 38 %".

use crate::output::ProgressReporter;
use docent_proto::v1;
use std::collections::BTreeSet;

/// Returns a suffix such as ", 38 %", or an empty string for a step that does not consist of epochs.
fn percent_suffix(progress: &v1::JobProgress) -> String {
    let is_loading = progress.step == 1;
    let has_epochs = !is_loading && !matches!(progress.phase.as_str(), "fit_ranker" | "evaluate" | "publish");
    if !has_epochs || progress.epochs == 0 {
        return String::new();
    }
    format!(", {} %", (200 * progress.epoch + progress.epochs) / (2 * progress.epochs))
}

/// Describes what a job is doing, such as "counting item pairs, 38 %".
pub(crate) fn describe_activity(progress: &v1::JobProgress) -> String {
    format!("{}{}", progress.activity, percent_suffix(progress))
}

/// Prints a line whenever a job starts a new activity, and keeps a status line up to date in between.
pub(crate) struct JobProgressPrinter {
    reporter: ProgressReporter,
    attempt: u64,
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
            self.printed_headlines.clear();
        }

        let Some(progress) = &job.progress else {
            self.reporter.update(0, format!("job {} is {}", job.id, job.state));
            return;
        };
        let headline = format!("step {} of {}: {}", progress.step, progress.steps, progress.activity);
        if self.printed_headlines.insert(headline.clone()) {
            self.reporter.announce(&headline);
        }
        self.reporter.update(0, format!("{headline}{}", percent_suffix(progress)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(step: u32, phase: &str, activity: &str) -> String {
        let progress = v1::JobProgress {
            step,
            phase: phase.into(),
            activity: activity.into(),
            epoch: 3,
            epochs: 8,
            ..Default::default()
        };
        describe_activity(&progress)
    }

    #[test]
    fn only_steps_with_epochs_show_a_percentage() {
        assert_eq!(describe(1, "load", "loading interactions"), "loading interactions");
        assert_eq!(describe(2, "count_pairs", "counting item pairs"), "counting item pairs, 38 %");
        assert_eq!(describe(4, "fit_ranker", "training the ranker"), "training the ranker");
    }
}
