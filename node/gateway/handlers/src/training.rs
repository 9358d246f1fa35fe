//! Lists, starts and removes training jobs, schedules and studies.

use crate::admin::cluster::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use crate::gateway::Gateway;
use crate::list_cursor::ListCursorCodec;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::listing::{DEFAULT_JOBS_PAGE_LIMIT, Page, PageRequest};
use docent_types::metadata::{ClusterMetadata, JobState, ProgressSample, TrainingJob};
use docent_types::schedule::{ScheduleState, TrainingSchedule, check_name};
use docent_types::study::{Study, StudyState};
use docent_types::training::RawSettings;
use docent_types::{Error, ErrorKind, Result};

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
    fn new(metadata: &ClusterMetadata, job: &TrainingJob) -> JobStatus {
        JobStatus {
            job: job.clone(),
            progress_history: metadata.progress_history.get(&job.id).cloned().unwrap_or_default(),
            waiting_reason: metadata.waiting_reason(job),
        }
    }
}

impl Gateway {
    /// Returns a page of jobs in order of id.
    ///
    /// # Errors
    /// `Invalid` for a bad limit or cursor.
    pub async fn list_jobs(&self, request: PageRequest) -> Result<Page<JobStatus>> {
        let work = async {
            let mut budget = request.budget(DEFAULT_JOBS_PAGE_LIMIT)?;
            let cursors = ListCursorCodec::new(self, Operation::ListJobs);
            let first_id: u64 = match &request.cursor {
                Some(cursor) => cursors.decode(cursor)?,
                None => 0,
            };
            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            let mut page = Page { entries: Vec::new(), next_cursor: None };
            for (id, job) in metadata.jobs.range(first_id..) {
                if budget.is_exhausted() {
                    page.next_cursor = Some(cursors.encode(id));
                    break;
                }
                let status = JobStatus::new(&metadata, job);
                budget.charge(&status);
                page.entries.push(status);
            }
            Ok(page)
        };
        self.admit(Operation::ListJobs, work).await
    }

    /// Returns one job.
    ///
    /// # Errors
    /// `NotFound` if this node's copy of the cluster metadata does not have the job.
    pub async fn get_job(&self, id: u64) -> Result<JobStatus> {
        let work = async {
            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            match metadata.jobs.get(&id) {
                Some(job) => Ok(JobStatus::new(&metadata, job)),
                None => Err(Error::new(ErrorKind::NotFound, format!("the cluster does not know job {id}"))),
            }
        };
        self.admit(Operation::GetJob, work).await
    }

    /// Queues a training job.
    ///
    /// # Errors
    /// `Invalid`, naming the setting; any error from the coordinators.
    pub async fn start_training(&self, raw_settings: RawSettings) -> Result<TrainingJob> {
        let work = async {
            let settings = self.inner.algorithms.parse_settings(raw_settings)?;
            self.change_job(CoordinatorRequest::StartTraining(settings)).await
        };
        self.admit(Operation::StartTraining, work).await
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// `NotFound` for an unknown job; `Conflict` if it has already finished.
    pub async fn cancel_job(&self, job: u64) -> Result<TrainingJob> {
        self.admit(Operation::CancelJob, self.change_job(CoordinatorRequest::CancelJob(job))).await
    }

    async fn change_job(&self, request: CoordinatorRequest) -> Result<TrainingJob> {
        match self.inner.coordinators.call(request, self.write_deadline()).await? {
            CoordinatorResponse::Job(job) => {
                // A newly queued job may already be running when this node sees it. A cancelled job stays cancelled.
                let is_seen = |local_job: &TrainingJob| job.state == JobState::Queued || local_job.state == job.state;
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
                    metadata.jobs.get(&job.id).is_some_and(is_seen)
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
    pub async fn list_schedules(&self) -> Result<Vec<ScheduleState>> {
        let work =
            async { Ok(self.inner.router.cluster_metadata.borrow().collection.schedules.values().cloned().collect()) };
        self.admit(Operation::ListSchedules, work).await
    }

    /// Creates or replaces a training schedule. A replaced schedule continues to count from its last job.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if there are too many schedules.
    pub async fn set_schedule(&self, schedule: TrainingSchedule) -> Result<ScheduleState> {
        let work = async {
            schedule.validate()?;
            let name = schedule.name.clone();
            self.change_cluster_metadata(CoordinatorRequest::SetSchedule(schedule)).await?;
            let state = self.inner.router.cluster_metadata.borrow().collection.schedules.get(&name).cloned();
            state.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the schedule is set, but this node has not seen it yet")
            })
        };
        self.admit(Operation::SetSchedule, work).await
    }

    /// Removes a schedule. Jobs that it has queued are not affected.
    ///
    /// # Errors
    /// `NotFound` if there is no such schedule.
    pub async fn remove_schedule(&self, name: String) -> Result<()> {
        let work = async {
            check_name(&name)?;
            self.change_cluster_metadata(CoordinatorRequest::RemoveSchedule(name)).await
        };
        self.admit(Operation::RemoveSchedule, work).await
    }

    /// Lists all studies in order of name.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn list_studies(&self) -> Result<Vec<StudyState>> {
        let work =
            async { Ok(self.inner.router.cluster_metadata.borrow().collection.studies.values().cloned().collect()) };
        self.admit(Operation::ListStudies, work).await
    }

    /// Starts a hyperparameter search.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `Conflict` if a different study has that name, or if there are too many.
    pub async fn start_study(&self, study: Study) -> Result<StudyState> {
        let work = async {
            self.inner.algorithms.check_study(&study)?;
            let name = study.name.clone();
            self.change_cluster_metadata(CoordinatorRequest::SetStudy(study)).await?;
            let state = self.inner.router.cluster_metadata.borrow().collection.studies.get(&name).cloned();
            state.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the study has started, but this node has not seen it yet")
            })
        };
        self.admit(Operation::StartStudy, work).await
    }

    /// Removes a study and cancels its running trial. The final job with its best settings is not affected.
    ///
    /// # Errors
    /// `NotFound` if there is no such study.
    pub async fn remove_study(&self, name: String) -> Result<()> {
        let work = async {
            check_name(&name)?;
            self.change_cluster_metadata(CoordinatorRequest::RemoveStudy(name)).await
        };
        self.admit(Operation::RemoveStudy, work).await
    }
}
