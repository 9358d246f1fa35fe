//! Runs the jobs that the catalog gives to this node.

use super::ask::Asking;
use super::cut::Cuts;
use super::exchange::TrainPeers;
use crate::membership::Coordinators;
use crate::parts::Parts;
use docent_model::evaluation::Report;
use docent_placement::initial::WORKER_SLOTS;
use docent_proto::internal::coordinator::{JobReport, JobUpdate, Request, TrainedModel};
use docent_rpc::Caller;
use docent_runtime::{Clock, Deadline, OnExit, Supervisor};
use docent_train::driver::Driver;
use docent_train::family::Trainables;
use docent_train::plan::{Counts, Phase};
use docent_train::{
    Checkpoints, Comparison, Earlier, Evaluate, HoldOut, Incumbent, JobPlan, JobSettings, Outcome, PartInfo, Progress,
    Rivals, VWORKERS, Worker,
};
use docent_types::catalog::{Catalog, Job, JobProgress, JobState, ModelPart, Step};
use docent_types::quality::{COMPARISON, RIVALS};
use docent_types::schema::Schema;
use docent_types::training::{Admission, Algorithm, Families, Size, Split, TrainSettings};
use docent_types::{Error, Keyspace, Kind, NodeId, Position, Result, SLOTS, Slot, SlotRange};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// Timeout for reporting on a job to the coordinator.
const REPORT: Duration = Duration::from_secs(30);
/// Timeout for one phase on a host.
const PHASE: Duration = Duration::from_secs(3_000);
/// Users that a model is measured with, about: with as many the 95 % interval of its NDCG is some 3 % wide to either side, and in a large cluster measuring
/// all would take longer than training.
const MEASURED_MAX: u32 = 12_288;
/// Interval at which the worker is told to drop expired state.
const FORGET: Duration = Duration::from_secs(60);
/// Timeout for transferring one page between hosts.
const PAGE: Duration = Duration::from_secs(60);

/// Drives jobs from this node.
#[derive(Clone)]
pub struct Drive {
    /// The families that this node trains.
    pub families: Trainables,
    /// This node.
    pub node: NodeId,
    /// Holds merges back while the input is pinned.
    pub gateway: docent_gateway::Gateway,
    pub caller: Arc<dyn Caller>,
    /// Receives the job reports.
    pub coordinators: Coordinators,
    /// Stores the global part.
    pub parts: Arc<Parts>,
    /// Pins of this node, dropped when their job is over.
    pub cuts: Arc<Cuts>,
    /// This node's share of the work; forgets the checkpoints of jobs that are over.
    pub worker: Arc<Worker>,
    /// Least time between two checkpoints.
    pub checkpoint_every: Duration,
    /// For progress and checkpoints alone.
    pub clock: Arc<dyn Clock>,
}

impl Drive {
    /// Follows the catalog: starts attempts that are this node's, ends those that are not any more.
    pub async fn follow(self, mut catalog: watch::Receiver<Arc<Catalog>>, supervisor: Supervisor) -> Result<()> {
        let mut attempts: BTreeMap<(u64, u64), CancellationToken> = BTreeMap::new();
        loop {
            let current = catalog.borrow_and_update().clone();
            let is_mine = |job: &&Job| job.state == JobState::Running && job.driver == Some(self.node);
            let mine: BTreeMap<(u64, u64), &Job> =
                current.jobs.values().filter(is_mine).map(|job| ((job.id, job.epoch), job)).collect();
            attempts.iter().filter(|(attempt, _)| !mine.contains_key(attempt)).for_each(|(_, cancel)| cancel.cancel());
            attempts.retain(|attempt, _| mine.contains_key(attempt));
            for (attempt, job) in mine {
                attempts.entry(attempt).or_insert_with(|| self.start(job.clone(), catalog.clone(), &supervisor));
            }
            self.cuts.retain(|job| !is_over(&current, job));
            self.worker.retain(|job| !is_over(&current, job));
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(FORGET) => {} // what is kept too long ends by time alone
                () = supervisor.cancelled() => {
                    attempts.values().for_each(CancellationToken::cancel);
                    return Ok(());
                }
            }
        }
    }

    fn start(&self, job: Job, catalog: watch::Receiver<Arc<Catalog>>, supervisor: &Supervisor) -> CancellationToken {
        let cancel = CancellationToken::new();
        let (drive, token, inner) = (self.clone(), cancel.clone(), supervisor.clone());
        supervisor.spawn_cancellable("training driver", OnExit::Log, async move {
            tracing::info!(job = job.id, attempt = job.epoch, "training starts");
            let (sender, receiver) = mpsc::channel(64);
            let reporter = drive.clone();
            let attempt = (job.id, job.epoch);
            inner.spawn_cancellable("training reports", OnExit::Log, async move {
                reporter.report_progress(attempt, receiver).await
            });
            let update = match drive.run(&job, &catalog, sender, token.clone()).await {
                Ok(model) => JobUpdate::Finished(model),
                Err(_) if token.is_cancelled() => return Ok(()),
                Err(error) => {
                    tracing::warn!(job = job.id, attempt = job.epoch, %error, "training attempt failed");
                    let is_retryable = !matches!(error.kind, Kind::Invalid);
                    JobUpdate::Failed { error: error.message, is_retryable }
                }
            };
            drive.report_until_heard(attempt, update).await
        });
        cancel
    }

    /// Reports what must not be lost: a finished model is not thrown away because no coordinator answers just now.
    async fn report_until_heard(&self, attempt: (u64, u64), update: JobUpdate) -> Result<()> {
        loop {
            match self.report(attempt, update.clone()).await {
                Err(error) if error.kind == Kind::Unavailable => {
                    tracing::warn!(job = attempt.0, %error, "a training job's report was not heard; telling it again");
                }
                heard => return heard,
            }
        }
    }

    async fn report(&self, (job, epoch): (u64, u64), update: JobUpdate) -> Result<()> {
        let report = Request::ReportJob(JobReport { job, epoch, driver: self.node, update });
        self.coordinators.call(&report, Deadline::after(REPORT)).await.map(drop)
    }

    /// Reports the newest progress; older ones that wait are skipped.
    async fn report_progress(&self, attempt: (u64, u64), mut progress: mpsc::Receiver<Step>) -> Result<()> {
        while let Some(mut newest) = progress.recv().await {
            while let Ok(newer) = progress.try_recv() {
                newest = newer;
            }
            if let Err(error) = self.report(attempt, JobUpdate::Step(newest)).await {
                tracing::debug!(%error, "progress was not heard");
            }
        }
        Ok(())
    }

    async fn run(
        &self,
        job: &Job,
        catalog: &watch::Receiver<Arc<Catalog>>,
        progress: mpsc::Sender<Step>,
        cancel: CancellationToken,
    ) -> Result<TrainedModel> {
        // A study's trial combines values that were only checked one by one.
        self.declared().settings((&job.settings).into())?;
        let schema = schema(&catalog.borrow(), job)?;
        let input = Asking { caller: &*self.caller, gateway: &self.gateway, job, catalog, schema }.input().await?;
        // Borrowed once: with a second borrow beside it, a change that comes in between waits for this thread, and this thread for the change.
        let current = catalog.borrow().clone();
        let mut plan = JobPlan {
            job: job.id,
            epoch: job.epoch,
            settings: job_settings(&job.settings),
            base: base(&current, &job.settings.algorithm)?,
            incumbent: incumbent(&current, &job.settings),
            hosts: input.hosts,
            checkpoints: Some(Checkpoints {
                input: input.identity,
                keepers: input.keepers,
                nodes: input.nodes,
                every: self.checkpoint_every,
            }),
            phase_timeout: PHASE,
            page_timeout: PAGE,
        };
        let clock = self.clock.clone();
        let driver = Driver::new(self.families.clone(), Arc::new(move || clock.monotonic()));
        let peers = Arc::new(TrainPeers(self.caller.clone()));
        // A full queue means that newer progress is on its way.
        let tell = move |step: Progress| {
            measure(&step);
            drop(progress.try_send(job_step(&step)));
        };
        if job.settings.algorithm.is_open() {
            let mut counts = driver.size(&plan, peers.clone(), tell.clone(), &cancel).await.map_err(train_error)?;
            let settings = self.declared().choose(job.settings.clone(), !counts.is_beyond_ids)?;
            if settings.algorithm.name != job.settings.algorithm.name {
                // Each family holds out in its own way, so the counts differ.
                plan.settings = job_settings(&settings);
                counts = driver.size(&plan, peers.clone(), tell.clone(), &cancel).await.map_err(train_error)?;
            }
            plan.settings = job_settings(&self.decide(job, settings, counts).await?);
        }
        let outcome = driver.run(plan, peers, tell, cancel).await.map_err(train_error)?;
        let hash = self.parts.put(&outcome.global)?;
        trained(self.node, input.positions, &outcome, hash)
    }
}

/// The schema in force when the job was queued. All hosts and attempts use it.
fn schema(catalog: &Catalog, job: &Job) -> Result<Arc<Schema>> {
    let lacks = || Error::new(Kind::Internal, format!("the catalog has lost schema {} of job {}", job.schema, job.id));
    catalog.schema_of(job.schema).cloned().ok_or_else(lacks)
}

impl Drive {
    fn declared(&self) -> Families {
        self.families.iter().map(|family| *family as _).collect()
    }

    /// Decides what a job's settings leave to the data. The catalog has it before anything is trained: a later attempt, maybe on newer data, trains
    /// the same model.
    async fn decide(&self, job: &Job, mut settings: TrainSettings, counts: Counts) -> Result<TrainSettings> {
        let Counts { users, items, positives, .. } = counts;
        self.declared().fit(&mut settings.algorithm, Size { users, items, positives })?;
        self.report_until_heard((job.id, job.epoch), JobUpdate::Decided(settings.algorithm.clone())).await?;
        tracing::info!(job = job.id, users, items, positives, algorithm = ?settings.algorithm, "settings follow the data");
        Ok(settings)
    }
}

/// The parts of the version that a job goes on from. The job names it since it was queued, so that every attempt goes on from the same one.
fn base(catalog: &Catalog, algorithm: &Algorithm) -> Result<Option<Vec<Earlier>>> {
    let Some(version) = algorithm.warm_from() else { return Ok(None) };
    let model = catalog.models.get(&version).ok_or_else(|| {
        let message = format!("version {version}, which the job goes on from, is forgotten; start another job");
        Error::new(Kind::Invalid, message)
    })?;
    Ok(Some(model.parts.iter().map(|part| earlier(catalog, part)).collect()))
}

/// A part of an earlier version, and who may have it.
fn earlier(catalog: &Catalog, part: &ModelPart) -> Earlier {
    let alive = catalog.nodes.values().filter(|member| member.is_alive).map(|member| member.id.0);
    let holders = part.holders.iter().map(|node| node.0).chain(alive).collect();
    Earlier { blake3: part.hash, bytes: part.bytes, holders }
}

/// The live version, to be measured beside the job's; none where nothing is held out, and for a study's trials, which never go live themselves.
fn incumbent(catalog: &Catalog, settings: &TrainSettings) -> Option<Incumbent> {
    let is_trial = !settings.activate && !settings.refit;
    let live = catalog.live_model().filter(|_| settings.holdout > 0.0 && !is_trial)?;
    let cut = |vworker: u16| {
        let shard = catalog.shard_of(Keyspace::Users, Slot(vworker * WORKER_SLOTS))?.id;
        live.cut.iter().find(|position| position.shard == shard).map(|position| position.index)
    };
    Some(Incumbent {
        version: live.version,
        family: live.settings.algorithm.name.clone(),
        global: earlier(catalog, &live.global),
        parts: live.parts.iter().map(|part| earlier(catalog, part)).collect(),
        cuts: (0..VWORKERS).map(cut).collect::<Option<_>>()?,
    })
}

/// Whether this catalog knows that nothing more comes of a job. An older catalog than the driver's has it queued, or does not know it: what
/// is pinned for it stays.
fn is_over(catalog: &Catalog, job: u64) -> bool {
    catalog.jobs.get(&job).is_some_and(|job| job.state.is_over())
}

fn job_settings(settings: &TrainSettings) -> JobSettings {
    let share = settings.holdout as f32;
    let hold_out = match settings.split {
        Split::Time => HoldOut::Newest(share),
        Split::Random => HoldOut::Random(share),
    };
    let evaluate = Evaluate { hold_out, retrain: settings.refit, users_max: MEASURED_MAX, ..Evaluate::default() };
    let evaluate = (share > 0.0).then_some(evaluate);
    let Admission { min_positives, items_max, history_max } = settings.admission;
    let admission = docent_train::plan::Admission { min_positives, items_max };
    JobSettings { algorithm: settings.algorithm.clone(), admission, history_max, seed: settings.seed, evaluate }
}

fn measure(step: &Progress) {
    metrics::gauge!("docent_train_epoch").set(f64::from(step.epoch));
    metrics::gauge!("docent_train_seconds").set(step.seconds);
    metrics::gauge!("docent_train_waited_seconds").set(step.waited_seconds);
    metrics::gauge!("docent_train_bytes_exchanged").set(step.bytes_pulled as f64);
    if let Some(loss) = step.loss {
        metrics::gauge!("docent_train_loss").set(loss);
    }
}

fn job_step(step: &Progress) -> Step {
    let phase = match (step.phase, step.is_measuring) {
        (Phase::Load, _) => "load",
        (Phase::Link, _) => "link",
        (Phase::Epoch, true) => "train to evaluate",
        (Phase::Epoch, false) => "train",
        (Phase::Count, true) => "count to evaluate",
        (Phase::Count, false) => "count",
        (Phase::Weigh, _) => "weigh",
        (Phase::Evaluate, _) => "evaluate",
        (Phase::Publish, _) => "publish",
    };
    let progress = JobProgress {
        phase: phase.to_owned(),
        epoch: u32::from(step.epoch),
        epochs: u32::from(step.epochs),
        loss: step.loss,
        seconds: step.seconds,
        bytes: step.bytes_pulled,
    };
    Step { progress, waited_seconds: step.waited_seconds, hosts: step.hosts }
}

fn trained(node: NodeId, cut: Vec<Position>, outcome: &Outcome, global: [u8; 32]) -> Result<TrainedModel> {
    let is_global = |part: &&PartInfo| part.slots.is_none();
    let all = SlotRange { first: 0, end: SLOTS };
    let part = |info: &PartInfo, slots: SlotRange, holder: u64| ModelPart {
        keyspace: Keyspace::Items,
        slots,
        hash: info.blake3,
        bytes: info.bytes,
        holders: vec![NodeId(holder)],
    };
    let info = outcome.parts.iter().find(is_global);
    let info = info.ok_or_else(|| Error::new(Kind::Internal, "the trainer gave no global part"))?;
    if info.blake3 != global {
        return Err(Error::new(Kind::Internal, "the global part does not have the hash that it was announced with"));
    }
    let rows = outcome.parts.iter().filter_map(|info| {
        let (first, end) = info.slots?;
        Some(part(info, SlotRange { first, end }, info.node))
    });
    Ok(TrainedModel { cut, parts: rows.collect(), global: part(info, all, node.0), metrics: metrics(outcome) })
}

fn metrics(outcome: &Outcome) -> BTreeMap<String, f64> {
    let mut named = BTreeMap::from([
        ("users".to_owned(), outcome.counts.users as f64),
        ("items".to_owned(), outcome.counts.items as f64),
        ("positives".to_owned(), outcome.counts.positives as f64),
        ("bytes_exchanged".to_owned(), outcome.bytes_pulled as f64),
    ]);
    let Counts { shortened, left_out, .. } = outcome.counts;
    if shortened > 0 {
        let told = [("shortened_users", shortened), ("left_out_positives", left_out)];
        named.extend(told.map(|(name, count)| (name.to_owned(), count as f64)));
    }
    if let Some(Comparison { version, users, ours, theirs, error }) = outcome.comparison {
        let figures = [version as f64, users, ours, theirs, error];
        named.extend(COMPARISON.into_iter().map(str::to_owned).zip(figures));
    }
    if let Some(Rivals { users, popularity, error }) = outcome.rivals {
        named.extend(RIVALS.into_iter().map(str::to_owned).zip([users, popularity, error]));
    }
    if let Some(loss) = outcome.losses.last() {
        named.insert("loss".to_owned(), *loss);
    }
    named.extend(outcome.reports.iter().flat_map(Report::figures));
    named.extend(outcome.figures.clone());
    named
}

fn train_error(error: docent_train::Error) -> Error {
    let kind = match &error {
        docent_train::Error::Invalid(_) | docent_train::Error::Diverged(_) => Kind::Invalid,
        docent_train::Error::Peer { .. } | docent_train::Error::Overloaded => Kind::Unavailable,
        _ => Kind::Internal,
    };
    Error::new(kind, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the lab (take-down-race, seed 1): a host that heard of the job's start after it was asked for its input dropped that input,
    /// and the attempt failed.
    #[test]
    fn what_is_pinned_for_a_job_stays_until_the_job_is_known_to_be_over() {
        let with = |state| {
            let job = Job {
                id: 1,
                state,
                settings: TrainSettings::default(),
                epoch: 1,
                driver: None,
                progress: None,
                version: None,
                error: None,
                created_ms: 0,
                schema: 1,
                low_cpu_shares: BTreeMap::new(),
            };
            Catalog { jobs: BTreeMap::from([(1, job)]), ..Catalog::default() }
        };
        for state in [JobState::Queued, JobState::Running] {
            assert!(!is_over(&with(state), 1), "{state:?}");
        }
        for state in [JobState::Succeeded, JobState::Failed, JobState::Cancelled] {
            assert!(is_over(&with(state), 1), "{state:?}");
        }
        assert!(!is_over(&Catalog::default(), 1));
    }
}
