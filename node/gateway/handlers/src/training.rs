//! Lists, starts and removes training jobs, comparisons, schedules and studies.

mod comparisons;
mod convert;
mod encoder;
mod model_uploads;

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::collection::CollectionState;
use docent_types::listing::{DEFAULT_JOBS_PAGE_LIMIT, Page, PageRequest};
use docent_types::metadata::{ClusterMetadata, JobState, ProgressSample, TrainingJob};
use docent_types::schedule::{ScheduleState, TrainingSchedule, check_name};
use docent_types::study::{Study, StudyState};
use docent_types::training::RawSettings;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

/// A training job with its progress.
#[derive(Clone, Debug, serde::Serialize)]
pub struct JobStatus {
    pub job: TrainingJob,
    /// The progress history, which only the latest jobs have.
    pub progress_history: Vec<ProgressSample>,
    /// What the job is waiting for, if anything.
    pub waiting_reason: Option<String>,
}

impl JobStatus {
    fn new(metadata: &ClusterMetadata, collection: &CollectionState, job: &TrainingJob) -> JobStatus {
        JobStatus {
            job: job.clone(),
            progress_history: collection.progress_history.get(&job.id).cloned().unwrap_or_default(),
            waiting_reason: collection.waiting_reason(metadata, job),
        }
    }
}

/// The operations on jobs, schedules and studies.
#[derive(Clone, Copy)]
pub struct TrainingHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> TrainingHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns a page of jobs in order of id.
    ///
    /// # Errors
    /// `Invalid` for a bad limit or cursor.
    pub fn list_jobs(self, request: PageRequest) -> BoxFuture<'a, Result<Page<JobStatus>>> {
        let work = async move {
            let mut budget = request.budget(DEFAULT_JOBS_PAGE_LIMIT)?;
            let cursors = ListCursorCodec::new(self.gateway, Operation::ListJobs);
            let first_id: u64 = match &request.cursor {
                Some(cursor) => cursors.decode(cursor)?,
                None => 0,
            };
            let metadata = self.gateway.newest_metadata();
            let collection = self.gateway.collection_in(&metadata);
            let mut page = Page { entries: Vec::new(), next_cursor: None };
            for (id, job) in collection.jobs.range(first_id..) {
                if budget.is_exhausted() {
                    page.next_cursor = Some(cursors.encode(id));
                    break;
                }
                let status = JobStatus::new(&metadata, &collection, job);
                budget.charge(&status);
                page.entries.push(status);
            }
            Ok(page)
        };
        self.gateway.admit(Operation::ListJobs, work)
    }

    /// Returns one job.
    ///
    /// # Errors
    /// `NotFound` if this node's copy of the cluster metadata does not have the job.
    pub fn get_job(self, id: u64) -> BoxFuture<'a, Result<JobStatus>> {
        let work = async move {
            let metadata = self.gateway.newest_metadata();
            let collection = self.gateway.collection_in(&metadata);
            match collection.jobs.get(&id) {
                Some(job) => Ok(JobStatus::new(&metadata, &collection, job)),
                None => Err(Error::new(ErrorKind::NotFound, format!("the cluster does not know job {id}"))),
            }
        };
        self.gateway.admit(Operation::GetJob, work)
    }

    /// Queues a training job.
    ///
    /// # Errors
    /// `Invalid`, naming the setting; any error from the coordinators.
    pub fn start_training(self, raw_settings: RawSettings) -> BoxFuture<'a, Result<TrainingJob>> {
        let work = async move {
            let settings = self.gateway.algorithms().parse_settings(raw_settings)?;
            self.check_job_can_run(&settings)?;
            self.change_job(CoordinatorRequest::StartTraining(settings)).await
        };
        self.gateway.admit(Operation::StartTraining, work)
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// `NotFound` for an unknown job; `Conflict` if it has already finished.
    pub fn cancel_job(self, job: u64) -> BoxFuture<'a, Result<TrainingJob>> {
        self.gateway.admit(Operation::CancelJob, self.change_job(CoordinatorRequest::CancelJob(job)))
    }

    async fn change_job(self, request: CoordinatorRequest) -> Result<TrainingJob> {
        match self.gateway.coordinators().call(request, self.gateway.write_deadline()).await? {
            CoordinatorResponse::Job(job) => {
                // A newly queued job may already be running when this node sees it. A cancelled job stays cancelled.
                let is_seen = |local_job: &TrainingJob| job.state == JobState::Queued || local_job.state == job.state;
                self.gateway
                    .wait_for_collection(METADATA_PROPAGATION_TIMEOUT, |collection| {
                        collection.jobs.get(&job.id).is_some_and(is_seen)
                    })
                    .await;
                Ok(*job)
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Lists all schedules in order of name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_schedules(self) -> BoxFuture<'a, Result<Vec<ScheduleState>>> {
        let work = async move { Ok(self.gateway.collection().schedules.values().cloned().collect()) };
        self.gateway.admit(Operation::ListSchedules, work)
    }

    /// Creates or replaces a training schedule. A replaced schedule continues to count from its last job.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if there are too many schedules; `PermissionDenied` if the caller may
    /// not train, and is not restoring a backup.
    pub fn set_schedule(self, schedule: TrainingSchedule) -> BoxFuture<'a, Result<ScheduleState>> {
        let work = async move {
            schedule.validate()?;
            if !could_complete_restore(&self.gateway.collection(), &schedule) {
                self.gateway.principal().authorize(Operation::StartTraining)?;
                self.check_job_can_run(&schedule.settings)?;
            }
            let name = schedule.name.clone();
            self.gateway.change_cluster_metadata(CoordinatorRequest::SetSchedule(schedule)).await?;
            let state = self.gateway.collection().schedules.get(&name).cloned();
            state.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the schedule is set, but this node has not seen it yet")
            })
        };
        self.gateway.admit(Operation::SetSchedule, work)
    }

    /// Removes a schedule. Jobs that it has queued are not affected.
    ///
    /// # Errors
    /// `NotFound` if there is no such schedule.
    pub fn remove_schedule(self, name: String) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            check_name(&name)?;
            self.gateway.change_cluster_metadata(CoordinatorRequest::RemoveSchedule(name)).await
        };
        self.gateway.admit(Operation::RemoveSchedule, work)
    }

    /// Lists all studies in order of name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_studies(self) -> BoxFuture<'a, Result<Vec<StudyState>>> {
        let work = async move { Ok(self.gateway.collection().studies.values().cloned().collect()) };
        self.gateway.admit(Operation::ListStudies, work)
    }

    /// Starts a hyperparameter search.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if a different study has that name, or if there are too many.
    pub fn start_study(self, mut study: Study) -> BoxFuture<'a, Result<StudyState>> {
        let work = async move {
            self.gateway.algorithms().complete_study(&mut study)?;
            self.gateway.algorithms().check_study(&study)?;
            self.check_job_can_run(&study.settings)?;
            let name = study.name.clone();
            self.gateway.change_cluster_metadata(CoordinatorRequest::SetStudy(study)).await?;
            let state = self.gateway.collection().studies.get(&name).cloned();
            state.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the study has started, but this node has not seen it yet")
            })
        };
        self.gateway.admit(Operation::StartStudy, work)
    }

    /// Removes a study and cancels its running trial. The final job with its best settings is not affected.
    ///
    /// # Errors
    /// `NotFound` if there is no such study.
    pub fn remove_study(self, name: String) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            check_name(&name)?;
            self.gateway.change_cluster_metadata(CoordinatorRequest::RemoveStudy(name)).await
        };
        self.gateway.admit(Operation::RemoveStudy, work)
    }
}

/// Returns true if setting `schedule` can be the last step of a restore, which needs only the role `operate`: it
/// replaces no other schedule, and the collection was restored and has no version of its own yet.
fn could_complete_restore(collection: &CollectionState, schedule: &TrainingSchedule) -> bool {
    let existing = collection.schedules.get(&schedule.name);
    collection.restore.was_restored()
        && collection.models.values().all(|model| model.is_restored())
        && existing.is_none_or(|existing| existing.schedule == *schedule)
}
