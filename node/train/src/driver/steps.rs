//! Numbers the steps of a job for progress reports, such as "step 2 of 6". It does no I/O.
//!
//! A job loads the interactions, trains each of its models on the holdout split, trains a ranker if it combines several
//! models, evaluates, trains each model on all data, and publishes. Steps that its settings do not need get no number.
//! Each step has a typical cost, from which the finished share of the job is estimated.
use crate::plan::{JobSettings, TrainingPhase};
use std::ops::Range;

/// What a job has to do, as far as it affects the numbering of its steps.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobSteps {
    /// The number of models that the algorithm trains, each in a run of its own.
    pub(super) model_count: u8,
    pub(super) is_evaluated: bool,
    /// False if the evaluated models are published without a refit.
    pub(super) trains_on_all_data: bool,
    /// True if the models continue from a parent version, whose ranker is kept.
    pub(super) is_incremental: bool,
}

/// One step of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobStep {
    Load,
    /// Trains the model of the run with this number.
    Train(u8),
    FitRanker,
    Evaluate,
    Publish,
}

/// The position of a step in its job, and its description for users.
#[derive(Debug, PartialEq)]
pub(super) struct NumberedStep {
    /// The step's number, counted from 1.
    pub(super) number: u32,
    pub(super) step_count: u32,
    pub(super) activity: String,
    /// The finished share of the job at the start and at the end of the step, from 0 to 1.
    pub(super) job_shares: Range<f64>,
}

impl JobSteps {
    pub(super) fn new(model_count: u8, settings: &JobSettings) -> JobSteps {
        let evaluation = settings.evaluation.as_ref();
        JobSteps {
            model_count,
            is_evaluated: evaluation.is_some(),
            trains_on_all_data: evaluation.is_none_or(|evaluation| evaluation.retrain),
            is_incremental: settings.is_incremental(),
        }
    }

    /// Returns the step with which every job starts.
    pub(super) fn first_step(self) -> NumberedStep {
        self.step_for(TrainingPhase::Load, self.first_run(), "")
    }

    pub(super) fn first_run(self) -> u8 {
        if self.is_evaluated { 0 } else { self.model_count }
    }

    /// Returns the step to which a phase of `run` belongs. `model_activity` describes how that run's model is trained.
    pub(super) fn step_for(self, phase: TrainingPhase, run: u8, model_activity: &str) -> NumberedStep {
        let step = match phase {
            TrainingPhase::Load if run == self.first_run() => JobStep::Load,
            // Later runs load the data again. That counts as the start of their own step, so the number never falls.
            TrainingPhase::Load | TrainingPhase::Shuffle | TrainingPhase::Epoch | TrainingPhase::CountPairs => {
                JobStep::Train(run)
            }
            TrainingPhase::FitRanker => JobStep::FitRanker,
            TrainingPhase::Evaluate => JobStep::Evaluate,
            TrainingPhase::Publish => JobStep::Publish,
        };
        let activity = match step {
            JobStep::Load => "loading interactions".to_owned(),
            JobStep::Train(run) if self.is_evaluated && run >= self.model_count => {
                format!("{model_activity} on all data")
            }
            JobStep::Train(_) => model_activity.to_owned(),
            JobStep::FitRanker => "training the ranker".to_owned(),
            JobStep::Evaluate => "evaluating on held-out data".to_owned(),
            JobStep::Publish => "publishing the model".to_owned(),
        };
        let steps = self.in_order();
        let index = steps.iter().position(|other| *other == step).unwrap_or_default();
        let job_shares =
            self.cost(&steps[..index]) / self.cost(&steps)..self.cost(&steps[..=index]) / self.cost(&steps);
        NumberedStep { number: index as u32 + 1, step_count: steps.len() as u32, activity, job_shares }
    }

    /// Returns the typical cost of some steps, in arbitrary units. The proportions are those of the default algorithm.
    fn cost(self, steps: &[JobStep]) -> f64 {
        let mut total = 0.0;
        for step in steps {
            total += match step {
                JobStep::Load | JobStep::Train(_) if self.is_incremental => 1.0,
                JobStep::Load => 3.0,
                JobStep::Train(_) if self.model_count == 1 => 8.0,
                JobStep::Train(run) if *run < self.model_count => 3.0,
                JobStep::Train(_) | JobStep::Evaluate => 2.0,
                JobStep::FitRanker => 8.0,
                JobStep::Publish => 0.5,
            };
        }
        total
    }

    fn in_order(self) -> Vec<JobStep> {
        let mut steps = vec![JobStep::Load];
        if self.is_evaluated {
            steps.extend((0..self.model_count).map(JobStep::Train));
            if self.model_count > 1 && !self.is_incremental {
                steps.push(JobStep::FitRanker);
            }
            steps.push(JobStep::Evaluate);
        }
        if self.trains_on_all_data {
            steps.extend((self.model_count..2 * self.model_count).map(JobStep::Train));
        }
        steps.push(JobStep::Publish);
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use TrainingPhase::{CountPairs, Epoch, Evaluate, FitRanker, Load, Publish, Shuffle};

    /// Returns the distinct lines that a user sees for these reports, each a phase and a run.
    fn lines(steps: JobSteps, reports: &[(TrainingPhase, u8)]) -> Vec<String> {
        let mut lines = Vec::new();
        for (phase, run) in reports {
            let NumberedStep { number, step_count, activity, .. } = steps.step_for(*phase, *run, "training");
            lines.push(format!("{number}/{step_count} {activity}"));
        }
        lines.dedup();
        lines
    }

    #[test]
    fn a_job_with_two_models_numbers_each_step_once() {
        let steps = JobSteps { model_count: 2, is_evaluated: true, trains_on_all_data: true, is_incremental: false };
        let evaluation =
            [(Load, 0), (Shuffle, 0), (CountPairs, 0), (Load, 1), (Epoch, 1), (FitRanker, 1), (Evaluate, 1)];
        let refit = [(Load, 2), (CountPairs, 2), (Load, 3), (Epoch, 3), (Publish, 3)];
        let expected = [
            "1/8 loading interactions",
            "2/8 training",
            "3/8 training",
            "4/8 training the ranker",
            "5/8 evaluating on held-out data",
            "6/8 training on all data",
            "7/8 training on all data",
            "8/8 publishing the model",
        ];
        assert_eq!(lines(steps, &[&evaluation[..], &refit[..]].concat()), expected);
    }

    #[test]
    fn the_steps_of_an_incremental_job_have_no_ranker_and_cover_all_shares() {
        let steps = JobSteps { model_count: 2, is_evaluated: true, trains_on_all_data: false, is_incremental: true };
        let mut share = 0.0;
        for (phase, run) in [(Load, 0), (CountPairs, 0), (Epoch, 1), (Evaluate, 1), (Publish, 1)] {
            let NumberedStep { step_count, job_shares, .. } = steps.step_for(phase, run, "");
            assert_eq!((step_count, job_shares.start), (5, share));
            assert!(job_shares.end > share);
            share = job_shares.end;
        }
        assert_eq!(share, 1.0);
    }

    #[test]
    fn a_job_without_a_holdout_has_three_steps() {
        let steps = JobSteps { model_count: 1, is_evaluated: false, trains_on_all_data: true, is_incremental: false };
        let reports = [(Load, 1), (Shuffle, 1), (Epoch, 1), (Publish, 1)];
        assert_eq!(lines(steps, &reports), ["1/3 loading interactions", "2/3 training", "3/3 publishing the model"]);
        assert_eq!(steps.first_step(), steps.step_for(Load, 1, "training"));
    }

    #[test]
    fn a_job_without_a_refit_publishes_after_the_evaluation() {
        let steps = JobSteps { model_count: 1, is_evaluated: true, trains_on_all_data: false, is_incremental: false };
        let reports = [(Evaluate, 0), (Publish, 0)];
        assert_eq!(lines(steps, &reports), ["3/4 evaluating on held-out data", "4/4 publishing the model"]);
    }
}
