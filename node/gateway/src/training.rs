//! Training: jobs, what queues them by itself, and searches for settings. Read from the catalog, changed through the coordinator.

use crate::admin::{SEEN, unfitting};
use crate::gateway::Gateway;
use docent_proto::internal::coordinator::{Request as Ask, Response as Told};
use docent_types::catalog::{Job, JobState, Step};
use docent_types::schedule::{Schedule, Scheduled, check_name};
use docent_types::study::{Studied, Study};
use docent_types::training::GivenSettings;
use docent_types::{Error, Kind, Result};

/// A job as clients list it.
#[derive(Clone, Debug)]
pub struct JobStatus {
    pub job: Job,
    /// The progress history, which only the latest jobs have.
    pub course: Vec<Step>,
    /// What the job is waiting for, if anything.
    pub waiting: Option<String>,
}

impl Gateway {
    /// All jobs, by id, the latest with their course.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn jobs(&self) -> Result<Vec<JobStatus>> {
        let work = async {
            let catalog = self.shared.route.catalog.borrow().clone();
            let statuses = catalog.jobs.values().map(|job| JobStatus {
                job: job.clone(),
                course: catalog.courses.get(&job.id).cloned().unwrap_or_default(),
                waiting: catalog.waiting_reason(job),
            });
            Ok(statuses.collect())
        };
        self.admit("list_jobs", work).await
    }

    /// Queues a training job.
    ///
    /// # Errors
    /// `Invalid` naming the setting; the coordinator's.
    pub async fn start_training(&self, given: GivenSettings) -> Result<Job> {
        let work = async {
            let settings = self.shared.families.settings(given)?;
            self.change_job(Ask::StartTraining(settings)).await
        };
        self.admit_write("start_training", work).await
    }

    /// Ends a job.
    ///
    /// # Errors
    /// The coordinator's: `NotFound`, `Conflict` when it has ended already.
    pub async fn cancel_job(&self, job: u64) -> Result<Job> {
        self.admit_write("cancel_job", self.change_job(Ask::CancelJob(job))).await
    }

    async fn change_job(&self, ask: Ask) -> Result<Job> {
        match self.shared.coordinators.call(ask, self.write_deadline()).await? {
            Told::Job(job) => {
                // A queued job may run already when it is seen; an ended one stays as it is.
                let is_seen = |seen: &Job| job.state == JobState::Queued || seen.state == job.state;
                self.wait_catalog(SEEN, |catalog| catalog.jobs.get(&job.id).is_some_and(is_seen)).await;
                Ok(*job)
            }
            _ => Err(unfitting()),
        }
    }

    /// All schedules, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn schedules(&self) -> Result<Vec<Scheduled>> {
        let work = async { Ok(self.shared.route.catalog.borrow().schedules.values().cloned().collect()) };
        self.admit("list_schedules", work).await
    }

    /// Lets training begin by itself from now on. A schedule of the same name is replaced and goes on counting from its last job.
    ///
    /// # Errors
    /// `Invalid` naming the field; the coordinator's: `Conflict` where
    /// there are too many.
    pub async fn set_schedule(&self, schedule: Schedule) -> Result<Scheduled> {
        let work = async {
            schedule.validate()?;
            let name = schedule.name.clone();
            self.change(Ask::SetSchedule(schedule)).await?;
            let set = self.shared.route.catalog.borrow().schedules.get(&name).cloned();
            set.ok_or_else(|| Error::new(Kind::Unavailable, "the schedule is set, but this node has not seen it yet"))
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
            self.change(Ask::RemoveSchedule(name)).await
        };
        self.admit_write("remove_schedule", work).await
    }

    /// All studies, by name.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn studies(&self) -> Result<Vec<Studied>> {
        let work = async { Ok(self.shared.route.catalog.borrow().studies.values().cloned().collect()) };
        self.admit("list_studies", work).await
    }

    /// Begins a search for settings.
    ///
    /// # Errors
    /// `Invalid` naming the field; the coordinator's: `Conflict` where
    /// there is another one of that name, or too many.
    pub async fn start_study(&self, study: Study) -> Result<Studied> {
        let work = async {
            self.shared.families.check_study(&study)?;
            let name = study.name.clone();
            self.change(Ask::SetStudy(study)).await?;
            let set = self.shared.route.catalog.borrow().studies.get(&name).cloned();
            set.ok_or_else(|| Error::new(Kind::Unavailable, "the study has started, but this node has not seen it yet"))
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
            self.change(Ask::RemoveStudy(name)).await
        };
        self.admit_write("remove_study", work).await
    }

    pub(crate) async fn change(&self, ask: Ask) -> Result<()> {
        match self.shared.coordinators.call(ask, self.write_deadline()).await? {
            Told::Index(index) => {
                self.wait_catalog(SEEN, |catalog| catalog.index >= index).await;
                Ok(())
            }
            _ => Err(unfitting()),
        }
    }
}
