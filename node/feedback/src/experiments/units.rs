//! Divides a person's outcomes among their enrollments.
//!
//! A visitor who is merged into an enrolled account was randomised separately, and so stays a unit of the experiment.
//! That unit keeps what the visitor did, and what is bought in the rest of the visit. All else is the account's.

use crate::sales::SalesEvent;
use docent_types::experiment::{Enrollment, EnrollmentMerge};
use docent_types::visit::VISIT_TIMEOUT_MS;

/// The index of the account's own enrollment.
const ACCOUNT: usize = 0;

/// One person's enrollments in one experiment: their own, followed by those of their visitors in the order of merging.
#[derive(Clone, Copy)]
pub(super) struct ExperimentUnits<'a>(pub(super) &'a [Enrollment]);

impl ExperimentUnits<'_> {
    /// Returns the index of the enrollment whose list was clicked.
    pub(super) fn of_click(self, click: &SalesEvent) -> usize {
        self.find_visitor(click, |_, merge| click.timestamp_ms <= merge.merged_ms).unwrap_or(ACCOUNT)
    }

    /// Returns the index of the enrollment in whose total the sale or the goal at `index` counts, which is credited to
    /// `click`. A visit goes on after its merge, because people log in to pay, but a click on one of the account's
    /// lists ends it.
    pub(super) fn of_outcome(self, index: usize, click: Option<usize>, events: &[SalesEvent]) -> usize {
        let purchase = &events[index];
        let is_in_visit = |visitor: &Enrollment, merge: EnrollmentMerge| {
            let time_ms = purchase.timestamp_ms;
            let is_later_click = |event: &SalesEvent| {
                event.list.is_some()
                    && event.as_purchase().is_none()
                    && event.timestamp_ms > merge.merged_ms
                    && event.timestamp_ms <= time_ms
            };
            (visitor.enrolled_ms..=merge.merged_ms.saturating_add(VISIT_TIMEOUT_MS)).contains(&time_ms)
                && (time_ms <= merge.merged_ms || !events.iter().any(is_later_click))
        };
        let by_click = click.map(|click| self.of_click(&events[click]));
        let by_click =
            by_click.filter(|unit| self.0[*unit].merge.is_none_or(|merge| purchase.log_index > merge.log_index));
        self.find_visitor(purchase, is_in_visit).or(by_click).unwrap_or(ACCOUNT)
    }

    /// Returns the latest visitor that fits, among those who were merged before the event came to the account.
    fn find_visitor(self, event: &SalesEvent, fits: impl Fn(&Enrollment, EnrollmentMerge) -> bool) -> Option<usize> {
        self.0
            .iter()
            .rposition(|unit| unit.merge.is_some_and(|merge| event.log_index > merge.log_index && fits(unit, merge)))
    }
}
