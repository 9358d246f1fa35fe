//! Reports a job's progress: its step, the share of its work that is done, and an estimate of the remaining time.
use super::{CLOSE_TIMEOUT, JobContext, steps::JobSteps};
use crate::{TrainError, TrainRequest, TrainResponse, TrainingProgress, plan::TrainingPhase};
use futures::future::join_all;
use std::{convert::Infallible, ops::Range, sync::atomic::Ordering, time::Duration};

/// The share of a model's step that is done when its users are loaded.
const LOADED_SHARE: f64 = 0.04;
/// The shares of a model's step that its epochs or rounds cover. The shuffle precedes them, and its parts are encoded
/// afterwards.
const EPOCH_SHARES: Range<f64> = 0.08..0.9;
/// The minimum time between any progress report and the next one within an epoch.
const EPOCH_REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// A long phase, and the shares of its step that it covers.
pub struct PhaseProgressRange {
    pub phase: TrainingPhase,
    /// The finished share of the step at the start and at the end of the phase, from 0 to 1.
    pub shares: Range<f64>,
}

fn interpolate(range: &Range<f64>, fraction: f64) -> f64 {
    range.start + (range.end - range.start) * fraction
}

/// Extrapolates the time that a job still needs. Returns `None` until some of its work is done.
fn estimate_remaining_seconds(elapsed_seconds: f64, share: f64) -> Option<f64> {
    (share > 0.0).then(|| elapsed_seconds * (1.0 - share) / share)
}

impl JobContext<'_> {
    pub(super) fn steps(&self) -> JobSteps {
        JobSteps::new(self.algorithm.model_count(), &self.plan.settings)
    }

    /// Returns the span of the loading phase of the current run. In the first run it is a step of its own.
    pub(super) fn load_span(&self) -> PhaseProgressRange {
        let end = if self.run == self.steps().first_run() { 1.0 } else { LOADED_SHARE };
        PhaseProgressRange { phase: TrainingPhase::Load, shares: 0.0..end }
    }

    /// Corrects the number of epochs of the current run, if it turns out to depend on the data.
    pub fn set_epoch_count(&mut self, epochs: u16) {
        self.epochs = epochs;
    }

    /// Reports that a phase of a run, or one epoch of it, is complete, or that one of the later phases starts.
    pub fn report_progress(&self, phase: TrainingPhase, epoch: u16, loss: Option<f64>) {
        let step_share = match phase {
            TrainingPhase::Load => self.load_span().shares.end,
            TrainingPhase::Shuffle | TrainingPhase::Epoch | TrainingPhase::CountPairs => {
                interpolate(&EPOCH_SHARES, f64::from(epoch) / f64::from(self.epochs.max(1)))
            }
            TrainingPhase::FitRanker | TrainingPhase::Evaluate | TrainingPhase::Publish => 0.0,
        };
        self.log_and_report(phase, epoch, loss, step_share);
    }

    /// Reports progress within the current epoch, so that the coordinator does not take a long one for a stalled job.
    /// `share` is the finished part of that epoch, from 0 to 1.
    ///
    /// Does nothing within 30 seconds of the last report, or if the driver does not poll for progress.
    pub fn report_epoch_share(&self, finished_epochs: u16, share: f64, loss: Option<f64>) {
        if self.driver.poll_interval.is_none() {
            return;
        }
        let reported_at = *self.driver.reported_at.lock();
        if self.now().saturating_sub(reported_at) >= EPOCH_REPORT_INTERVAL {
            let done = (f64::from(finished_epochs) + share) / f64::from(self.epochs.max(1));
            let step_share = interpolate(&EPOCH_SHARES, done);
            (self.progress)(self.build_report(TrainingPhase::Epoch, finished_epochs, loss, step_share));
        }
    }

    /// Reports that a share, from 0 to 1, of a phase's step is done. The phase must follow the epochs of a run.
    pub fn report_step_share(&self, phase: TrainingPhase, step_share: f64, loss: Option<f64>) {
        self.log_and_report(phase, self.epochs, loss, step_share);
    }

    fn log_and_report(&self, phase: TrainingPhase, epoch: u16, loss: Option<f64>, step_share: f64) {
        let report = self.build_report(phase, epoch, loss, step_share);
        tracing::info!(
            job = self.plan.job,
            ?phase,
            epoch,
            loss,
            seconds = report.seconds,
            bytes_pulled = self.bytes_pulled,
            "training progress"
        );
        (self.progress)(report);
    }

    fn build_report(&self, phase: TrainingPhase, epoch: u16, loss: Option<f64>, step_share: f64) -> TrainingProgress {
        let now = self.now();
        *self.driver.reported_at.lock() = now;
        let seconds = now.saturating_sub(self.driver.started_at).as_secs_f64();
        let step = self.steps().step_for(phase, self.run, self.activity);
        let mut share = self.driver.reported_share.lock();
        *share = interpolate(&step.job_shares, step_share).clamp(*share, 1.0);
        TrainingProgress {
            phase,
            step: step.number,
            steps: if self.plan.settings.algorithm.is_provisional && self.is_counting { 0 } else { step.step_count },
            activity: step.activity,
            share: *share,
            remaining_seconds: estimate_remaining_seconds(seconds, *share),
            epoch,
            epochs: self.epochs,
            is_evaluation_run: self.is_evaluation_run(self.run),
            loss,
            seconds,
            bytes_pulled: self.bytes_pulled,
            waited_seconds: Duration::from_micros(self.waited_us.load(Ordering::Relaxed)).as_secs_f64(),
            worker_count: u32::try_from(self.plan.assignment.nodes().len()).unwrap_or(u32::MAX),
        }
    }

    /// Like [`JobContext::broadcast`], but reports the progress of the workers while they run the phase.
    pub(super) async fn broadcast_with_progress(
        &self,
        nodes: &[u64],
        request: &TrainRequest,
        span: PhaseProgressRange,
    ) -> Result<Vec<(u64, TrainResponse)>, TrainError> {
        let Some(interval) = self.driver.poll_interval else { return self.broadcast(nodes, request).await };
        tokio::select! {
            biased;
            responses = self.broadcast(nodes, request) => responses,
            never = self.poll_progress(nodes, &span, interval) => match never {},
        }
    }

    /// Reports the share of the slowest worker whenever it has grown. Nothing is reported while the workers make no
    /// progress, because that is how the coordinator recognizes a stalled job.
    async fn poll_progress(&self, nodes: &[u64], span: &PhaseProgressRange, interval: Duration) -> Infallible {
        let epoch = if span.phase == TrainingPhase::Load { 0 } else { self.epochs };
        let mut reported = 0.0;
        loop {
            tokio::time::sleep(interval).await;
            let polls = nodes.iter().map(|node| self.transport.call(*node, TrainRequest::GetProgress, CLOSE_TIMEOUT));
            let mut slowest: f64 = 1.0;
            for response in join_all(polls).await {
                let share = if let Ok(TrainResponse::Progress(share)) = response { share } else { 0.0 };
                slowest = slowest.min(share);
            }
            if slowest > reported {
                reported = slowest;
                (self.progress)(self.build_report(span.phase, epoch, None, interpolate(&span.shares, slowest)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remaining_time_is_extrapolated_from_the_finished_share() {
        assert_eq!(estimate_remaining_seconds(5.0, 0.0), None);
        assert_eq!(estimate_remaining_seconds(5.0, 0.25), Some(15.0));
        assert_eq!(estimate_remaining_seconds(5.0, 1.0), Some(0.0));
    }
}
