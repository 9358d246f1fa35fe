//! The statistics of online experiments. See `node/feedback/README.md#the-statistics-of-experiments`.
//!
//! Shards add up a metric's per-user totals as [`MetricSums`]. A [`MeanComparison`] turns the sums of two arms into a
//! difference with its intervals, and a [`SampleRatioCheck`] tests whether the arms received their shares of the users.
//! The verdicts of both stay valid however often they are computed.
//!
//! ```
//! use docent_types::statistics::{MeanComparison, MetricSums, Verdict};
//!
//! // Of 1,000 users in each arm, every tenth buys in the control arm, and every fifth in the treatment arm.
//! let purchases = |step: u32| -> MetricSums {
//!     (0..1_000).map(|user| MetricSums::for_user(f64::from(user % step == 0))).sum()
//! };
//! let comparison = MeanComparison::new(&purchases(10), &purchases(5), 1);
//! assert_eq!(comparison.verdict(), Verdict::Higher);
//! assert_eq!(comparison.relative_lift, Some(1.0));
//! ```

mod comparison;
mod confidence_sequence;
mod covariate_adjustment;
mod metric_sums;
mod sample_ratio;
#[cfg(test)]
mod simulation;

pub use comparison::{Interval, MIN_USERS_PER_ARM, MeanComparison, Verdict, required_effective_users};
pub use metric_sums::{MetricSums, UserObservation};
pub use sample_ratio::{ArmSize, SampleRatioCheck};
