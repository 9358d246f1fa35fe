//! Training: jobs, what queues them by itself, and searches for settings. Read from the catalog, changed through the coordinator.

use crate::admin::cluster::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use crate::gateway::Gateway;
use docent_proto::internal::coordinator::{CoordinatorRequest as Ask, CoordinatorResponse as Told};
use docent_types::metadata::{JobState, ProgressSample, TrainingJob};
use docent_types::schedule::{ScheduleState, TrainingSchedule, check_name};
use docent_types::study::{Study, StudyState};
use docent_types::training::RawSettings;
use docent_types::{Error, ErrorKind, Result};

/// A job as clients list it.
#[derive(Clone, Debug)]
pub struct JobStatus {
    pub job: TrainingJob,
    /// The progress history, which only the latest jobs have.
    pub progress_history: Vec<ProgressSample>,
    /// What the job is waiting for, if anything.
    pub waiting_reason: Option<String>,
}

impl Gateway {
    /// All jobs, by id, the latest with their course.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn list_jobs(&self) -> Result<Vec<JobStatus>> {
        let work = async {
            let catalog = self.inner.router.cluster_metadata.borrow().clone();
            let statuses = catalog.jobs.values().map(|job| JobStatus {
                job: job.clone(),
                progress_history: catalog.progress_history.get(&job.id).cloned().unwrap_or_default(),
                waiting_reason: catalog.waiting_reason(job),
            });
            Ok(statuses.collect())
        };
        self.admit_query("list_jobs", work).await
    }

    /// Queues a training job.
    ///
    /// # Errors
    /// `Invalid` naming the setting; the coordinator's.
    pub async fn start_training(&self, given: RawSettings) -> Result<TrainingJob> {
        let work = async {
            let settings = self.inner.algorithms.parse_settings(given)?;
            self.change_job(Ask::StartTraining(settings)).await
        };
        self.admit_write("start_training", work).await
    }

    /// Ends a job.
    ///
    /// # Errors
    /// The coordinator's: `NotFound`, `Conflict` when it has ended already.
    pub async fn cancel_job(&self, job: u64) -> Result<TrainingJob> {
        self.admit_write("cancel_job", self.change_job(Ask::CancelJob(job))).await
    }

    async fn change_job(&self, ask: Ask) -> Result<TrainingJob> {
        match self.inner.coordinators.call(ask, self.write_deadline()).await? {
            Told::Job(job) => {
                // A queued job may run already when it is seen; an ended one stays as it is.
                let is_seen = |seen: &TrainingJob| job.state == JobState::Queued || seen.state == job.state;
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |catalog| {
                    catalog.jobs.get(&job.id).is_some_and(is_seen)
                })
                .await;
                Ok(*job)
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// All schedules, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn list_schedules(&self) -> Result<Vec<ScheduleState>> {
        let work = async { Ok(self.inner.router.cluster_metadata.borrow().schedules.values().cloned().collect()) };
        self.admit_query("list_schedules", work).await
    }

    /// Lets training begin by itself from now on. A schedule of the same name is replaced and goes on counting from its last job.
    ///
    /// # Errors
    /// `Invalid` naming the field; the coordinator's: `Conflict` where
    /// there are too many.
    pub async fn set_schedule(&self, schedule: TrainingSchedule) -> Result<ScheduleState> {
        let work = async {
            schedule.validate()?;
            let name = schedule.name.clone();
            self.change_cluster_metadata(Ask::SetSchedule(schedule)).await?;
            let set = self.inner.router.cluster_metadata.borrow().schedules.get(&name).cloned();
            set.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the schedule is set, but this node has not seen it yet")
            })
        };
        self.admit_write("set_schedule", work).await
    }

    /// Ends a schedule; jobs that it has queued go on.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn remove_schedule(&self, name: String) -> Result<()> {
        let work = async {
            check_name(&name)?;
            self.change_cluster_metadata(Ask::RemoveSchedule(name)).await
        };
        self.admit_write("remove_schedule", work).await
    }

    /// All studies, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn list_studies(&self) -> Result<Vec<StudyState>> {
        let work = async { Ok(self.inner.router.cluster_metadata.borrow().studies.values().cloned().collect()) };
        self.admit_query("list_studies", work).await
    }

    /// Begins a search for settings.
    ///
    /// # Errors
    /// `Invalid` naming the field; the coordinator's: `Conflict` where
    /// there is another one of that name, or too many.
    pub async fn start_study(&self, study: Study) -> Result<StudyState> {
        let work = async {
            self.inner.algorithms.check_study(&study)?;
            let name = study.name.clone();
            self.change_cluster_metadata(Ask::SetStudy(study)).await?;
            let set = self.inner.router.cluster_metadata.borrow().studies.get(&name).cloned();
            set.ok_or_else(|| {
                Error::new(ErrorKind::Unavailable, "the study has started, but this node has not seen it yet")
            })
        };
        self.admit_write("start_study", work).await
    }

    /// Forgets a study and ends its trial; the job with its best settings goes on.
    ///
    /// # Errors
    /// `NotFound`.
    pub async fn remove_study(&self, name: String) -> Result<()> {
        let work = async {
            check_name(&name)?;
            self.change_cluster_metadata(Ask::RemoveStudy(name)).await
        };
        self.admit_write("remove_study", work).await
    }

    pub(crate) async fn change_cluster_metadata(&self, ask: Ask) -> Result<()> {
        match self.inner.coordinators.call(ask, self.write_deadline()).await? {
            Told::MetadataIndex(index) => {
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |catalog| catalog.index >= index).await;
                Ok(())
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }
}
