//! Stage: finds the user's arm in the request's experiment, and enrolls the user with their first list.
//!
//! The arm decides the rules and the model version, which are needed to load the user. A request therefore starts with
//! the arm that the hash of its user id gives. Only after a merge can the user's shard know of another one, and the
//! user is then loaded again.

use crate::backend::PipelineBackend;
use crate::context::{QueryContext, ResponseDetail, experiment_for_request};
use crate::report::QueryReport;
use crate::stages::load_user::{LoadedUser, UserContext, load_user};
use docent_runtime::Deadline;
use docent_runtime::traces::InSpan;
use docent_types::Result;
use docent_types::experiment::{
    ArmDefinition, CONTROL_ARM, Enrollment, EnrollmentStatus, ExperimentId, ExperimentRef, ExperimentState,
};
use docent_types::query::RecommendRequest;

/// A user's arm in an experiment.
#[derive(Clone, Copy)]
pub(crate) struct ArmAssignment<'a> {
    pub(crate) experiment: &'a ExperimentState,
    pub(crate) arm: usize,
}

impl<'a> ArmAssignment<'a> {
    fn is_stopped(self) -> bool {
        self.experiment.arms[self.arm].stop.is_some()
    }

    /// Returns the index of the arm whose settings apply. The users of a stopped arm get those of the control.
    fn serving_arm(self) -> usize {
        if self.is_stopped() { CONTROL_ARM } else { self.arm }
    }

    pub(crate) fn settings(self) -> &'a ArmDefinition {
        &self.experiment.definition.arms[self.serving_arm()]
    }

    /// Returns the arm's model version, or `None` for the live one.
    pub(crate) fn model_version(self) -> Option<u64> {
        self.experiment.arms[self.serving_arm()].version
    }

    pub(crate) fn to_ref(self) -> ExperimentRef {
        ExperimentRef { name: self.experiment.definition.name.clone(), arm: self.settings().name.clone() }
    }
}

/// Loads the request's user. If the user is in another arm than `context` assumed, also returns the context for that
/// arm, which all later stages must use.
pub(crate) async fn load_user_in_arm<'a, B: PipelineBackend>(
    context: &QueryContext<'a, B>,
    report: &mut QueryReport,
) -> Result<(LoadedUser, Option<Box<QueryContext<'a, B>>>)> {
    let user = load_user(context, report).in_span("load_user").await?;
    let (Some(assumed), Some(resolved)) = (context.assignment, &user.context.resolved) else { return Ok((user, None)) };
    let arm = match resolved.enrollment {
        EnrollmentStatus::Enrolled(arm) if arm < assumed.experiment.arms.len() => arm,
        _ => context.backend.hashed_arm(assumed.experiment, &resolved.id),
    };
    if arm == assumed.arm {
        return Ok((user, None));
    }

    let corrected = Box::new(context.with_assignment(Some(ArmAssignment { arm, ..assumed }))?);
    *report = QueryReport::new(&corrected);
    // This is rare, so the future is boxed to keep that of every request small.
    let user = Box::pin(load_user(&corrected, report)).in_span("load_user").await?;
    Ok((user, Some(corrected)))
}

/// Returns the arm to which the list is credited. There is none if the arm was stopped, or if the user's shard could
/// not confirm it.
pub(crate) fn credited_arm<'a>(
    context: &QueryContext<'a, impl PipelineBackend>,
    user: &UserContext,
) -> Option<ArmAssignment<'a>> {
    context.assignment.filter(|assignment| user.resolved.is_some() && !assignment.is_stopped())
}

/// Enrolls a user who is about to see their first list of the experiment.
///
/// This happens before the list is computed, so that an arm whose lists fail or are empty does not lose those users.
/// The request waits for the write, so that a merge right after it finds the arm.
pub(crate) async fn enroll(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    report: &mut QueryReport,
) {
    let (Some(assignment), Some(resolved)) = (credited_arm(context, user), &user.resolved) else { return };
    // A scenario's `shown` is ignored, because it could differ between the arms. So is a browser's: a stranger who
    // could see an id's arm without enrolling it could fill one arm with visitors who buy nothing.
    let is_unseen = context.request.rules.shown == Some(false) && !context.backend.is_browser();
    if resolved.enrollment != EnrollmentStatus::Eligible || is_unseen {
        return;
    }
    let enrollment = Enrollment {
        experiment: assignment.experiment.id,
        arm: assignment.arm,
        enrolled_ms: context.now_ms,
        earlier_outcome: resolved.earlier_outcome,
        merge: None,
    };
    let write = context.backend.enroll(resolved.shard, resolved.id.clone(), enrollment, context.partial_deadline(30));
    // The future is boxed so that the future of a request without an enrollment stays small.
    if let Err(error) = Box::pin(write).await {
        let name = &assignment.experiment.definition.name;
        report
            .warn(format!("the user may not be counted in experiment {name} until their next list: {}", error.message));
    }
}

/// The model version of all rows of a page, and the experiment that chose it.
#[derive(Clone, Copy, Debug)]
pub struct PageModel {
    pub(crate) experiment: ExperimentId,
    pub(crate) version: u64,
}

/// Returns the user's version in the first experiment on models in which a row takes part, so that the other rows can
/// use it too. Returns `None` if all rows get the same version anyway.
pub async fn page_model(
    backend: &impl PipelineBackend,
    rows: &[&RecommendRequest],
    deadline: Deadline,
) -> Option<PageModel> {
    for row in rows {
        let experiment = experiment_for_request(backend, row).filter(|experiment| experiment.definition.varies_model());
        let Some(experiment) = experiment else { continue };
        if rows.iter().all(|other| experiment_for_request(backend, other).is_some_and(|its| its.id == experiment.id)) {
            return None;
        }
        // A row that fails here also fails when it is run, and reports its error then.
        let deadline = deadline.at_most(deadline.remaining() / 4);
        let Ok(context) = QueryContext::new(backend, row, ResponseDetail::Full, deadline) else { continue };
        let Ok((user, _)) = load_user_in_arm(&context, &mut QueryReport::new(&context)).await else { continue };
        return Some(PageModel { experiment: experiment.id, version: user.context.model_version });
    }
    None
}
