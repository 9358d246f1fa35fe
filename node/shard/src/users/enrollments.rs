//! Stores the arm of each user in each experiment.
//!
//! An enrollment does not make its user *known*, so it changes nothing about the user's lists.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_types::experiment::{Enrollment, EnrollmentMerge, EnrollmentStatus, ExperimentId};
use docent_types::user::Consent;
use docent_types::{Result, Slot, SlotRange, UserId};
use std::ops::ControlFlow;

/// Only users without any opt-out are enrolled and counted.
pub const FULL_CONSENT: Consent = Consent { collect: true, recommend: true, train: true };

impl UserShard {
    /// Returns a user's enrollments, in the order in which they were stored.
    pub(crate) fn enrollments(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<Enrollment>> {
        match view.get(&self.key(RecordKind::Enrollments, user_id))? {
            Some(bytes) => decode("list of enrollments", &bytes),
            None => Ok(Vec::new()),
        }
    }

    /// Returns a user's status in an experiment for a list that is served at `now_ms`. A user who was erased is
    /// ineligible until a write makes them known again, because a mere query must not store their id.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn enrollment_status(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        experiment: ExperimentId,
        now_ms: i64,
    ) -> Result<EnrollmentStatus> {
        let status = self.status_in_log(view, user_id, experiment, now_ms)?;
        let is_still_erased = status == EnrollmentStatus::Eligible
            && !view.contains(&self.key(RecordKind::User, user_id))?
            && self.erasures(view, user_id)?.latest_ms().is_some();
        Ok(if is_still_erased { EnrollmentStatus::Ineligible } else { status })
    }

    /// Returns the status that decides whether a logged enrollment is stored. Replicas of every release must agree on
    /// it, so it excludes only enrollments from before an erasure.
    fn status_in_log(
        &self,
        view: &dyn StateView,
        user_id: &UserId,
        experiment: ExperimentId,
        now_ms: i64,
    ) -> Result<EnrollmentStatus> {
        let enrollments = self.enrollments(view, user_id)?;
        if let Some(enrollment) = enrollments.iter().find(|enrollment| enrollment.experiment == experiment) {
            return Ok(EnrollmentStatus::Enrolled(enrollment.arm));
        }
        let user = match self.user_record(view, user_id)? {
            Some(user) => user,
            None => self.erasures(view, user_id)?.initial_record(),
        };
        let is_erased = self.last_erased_ms(view, user_id, &user)?.is_some_and(|erased_ms| now_ms <= erased_ms);
        let is_eligible = user.consent == FULL_CONSENT && !user.redirects_writes() && !is_erased;
        Ok(if is_eligible { EnrollmentStatus::Eligible } else { EnrollmentStatus::Ineligible })
    }

    /// Stores an enrollment, unless the user has an arm in that experiment already or may not be enrolled.
    pub(crate) fn enroll(&self, tx: &mut Transaction<'_>, user_id: &UserId, enrollment: Enrollment) -> Result<()> {
        let status = self.status_in_log(tx, user_id, enrollment.experiment, enrollment.enrolled_ms)?;
        if status == EnrollmentStatus::Eligible {
            let mut enrollments = self.enrollments(tx, user_id)?;
            enrollments.push(enrollment);
            tx.put(self.key(RecordKind::Enrollments, user_id), encode(&enrollments));
        } else {
            self.record_unstored_write(tx, user_id)?;
        }
        Ok(())
    }

    /// Gives an account the enrollment of its visitor. If the account has its own, both stay, because each was
    /// randomised. One without [`Enrollment::merge`] only moves the account's back to its time. Neither happens
    /// unless `backdates` is set.
    pub(crate) fn inherit_enrollment(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        account: &UserId,
        visitor: Enrollment,
        backdates: bool,
    ) -> Result<()> {
        let mut enrollments = self.enrollments(tx, account)?;
        let Some(own) = enrollments.iter_mut().find(|own| own.experiment == visitor.experiment) else {
            return self.enroll(tx, account, Enrollment { merge: None, ..visitor });
        };
        if backdates {
            match visitor.merge {
                Some(merge) => {
                    enrollments.push(Enrollment { merge: Some(EnrollmentMerge { log_index, ..merge }), ..visitor })
                }
                None => own.enrolled_ms = own.enrolled_ms.min(visitor.enrolled_ms),
            }
            tx.put(self.key(RecordKind::Enrollments, account), encode(&enrollments));
        }
        self.record_unstored_write(tx, account)
    }

    /// Removes a user's enrollments in `experiments`.
    pub(crate) fn remove_enrollments(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        experiments: &[ExperimentId],
    ) -> Result<()> {
        let mut enrollments = self.enrollments(tx, user_id)?;
        enrollments.retain(|enrollment| !experiments.contains(&enrollment.experiment));
        let key = self.key(RecordKind::Enrollments, user_id);
        if enrollments.is_empty() {
            tx.delete(key);
        } else {
            tx.put(key, encode(&enrollments));
        }
        Ok(())
    }

    /// Removes all of a user's enrollments.
    pub(crate) fn clear_enrollments(&self, tx: &mut Transaction<'_>, user_id: &UserId) -> Result<()> {
        let key = self.key(RecordKind::Enrollments, user_id);
        if tx.contains(&key)? {
            tx.delete(key);
        }
        Ok(())
    }
}

/// Visits the users of `slots` who are enrolled in any experiment.
///
/// # Errors
/// Fails if the store cannot be read, a record is corrupt, or `visit` fails.
pub fn scan_enrollments(
    view: &dyn StateView,
    slots: SlotRange,
    mut visit: impl FnMut(UserId, Vec<Enrollment>) -> Result<()>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::Enrollments);
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            visit(check_stored_id(UserId::new(user_id))?, decode("list of enrollments", value)?)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}
