//! Leads a job through the phases that all families share; holds no rows, only sums.
mod admit;
mod checkpoint;
mod size;

pub use checkpoint::{Saved, Start};

use crate::{
    Comparison, Error, JobPlan, Outcome, PartInfo, Progress, Rivals, TrainRequest, TrainResponse, VWORKERS, blob,
    family::{self, Fit, Trainable, Trainables},
    message::{Blob, Key, Message, Open, Peers, ReadRequest, Source},
    plan::{Counts, FINAL, MEASURE, Phase},
    wire,
};
use bytes::Bytes;
use docent_model::{
    evaluation::{Report, Sums},
    tree::{self, Node},
};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Time since some fixed moment; the node's clock.
pub type Monotonic = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Longest wait for a host to free a finished or cancelled session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Drives training jobs across their hosts.
#[derive(Clone)]
pub struct Driver {
    families: Trainables,
    clock: Monotonic,
}

impl Driver {
    /// A driver that tells time by `clock` (for progress alone).
    #[must_use]
    pub fn new(families: Trainables, clock: Monotonic) -> Self {
        Self { families, clock }
    }

    /// Runs a job to its end: parts are with their owners' sinks when this returns. Sessions on the hosts are closed
    /// in any case.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::Cancelled`] after `cancel`. A host that is lost fails the job: run it again with a raised
    /// epoch and other hosts, for the same bytes.
    pub async fn run(
        &self,
        plan: JobPlan,
        peers: Arc<dyn Peers>,
        progress: impl Fn(Progress) + Send + Sync,
        cancel: CancellationToken,
    ) -> Result<Outcome, Error> {
        plan.validate()?;
        let mut job = Job::new(self, &plan, &*peers, &progress, &cancel)?;
        let outcome = tokio::select! {
            biased;
            () = cancel.cancelled() => Err(Error::Cancelled),
            outcome = job.family.drive(&mut job) => outcome,
        };
        close(&plan, &*peers).await;
        outcome
    }
}

/// A job under way: the means by which a family leads its hosts.
pub struct Job<'a> {
    pub plan: &'a JobPlan,
    pub findings: Findings,
    family: &'static dyn Trainable,
    peers: &'a dyn Peers,
    progress: &'a (dyn Fn(Progress) + Sync),
    clock: &'a Monotonic,
    started: Duration,
    /// The run that is under way, and its passes.
    run: u8,
    epochs: u16,
    bytes_pulled: u64,
    /// See [`Progress::waited_seconds`], in microseconds.
    waited_us: AtomicU64,
    /// The time of the last checkpoint.
    kept: Duration,
    cancel: &'a CancellationToken,
}

/// Results of the measured runs. Every later checkpoint has them, so that nothing is measured twice.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Findings {
    /// One for each cut-off.
    pub reports: Vec<Report>,
    comparison: Option<Comparison>,
    rivals: Option<Rivals>,
    /// See [`Outcome::figures`].
    pub figures: BTreeMap<String, f64>,
    /// Whatever the family learned for its later runs, in its own encoding.
    pub learned: Vec<u8>,
}

/// A model's input, read and linked on its hosts.
pub struct Linked {
    pub key: Key,
    pub counts: Counts,
    /// Items of each virtual worker.
    pub items: Vec<u32>,
}

/// A trained model, still on its hosts.
pub struct Trained {
    pub linked: Linked,
    pub fit: Box<dyn Fit>,
    losses: Vec<f64>,
}

impl<'a> Job<'a> {
    fn new(
        driver: &'a Driver,
        plan: &'a JobPlan,
        peers: &'a dyn Peers,
        progress: &'a (dyn Fn(Progress) + Sync),
        cancel: &'a CancellationToken,
    ) -> Result<Self, Error> {
        let started = (driver.clock)();
        Ok(Job {
            plan,
            findings: Findings::default(),
            family: family::named(&driver.families, &plan.settings.algorithm.name)?,
            peers,
            progress,
            clock: &driver.clock,
            started,
            run: MEASURE,
            epochs: 0,
            bytes_pulled: 0,
            waited_us: AtomicU64::new(0),
            kept: started,
            cancel,
        })
    }

    /// Trains, measures and publishes one model.
    pub(crate) async fn single(&mut self) -> Result<Outcome, Error> {
        let mut saved = self.saved().await;
        let is_measured = saved.as_ref().is_some_and(|saved| saved.run() == FINAL);
        let trained = match &self.plan.settings.evaluate {
            Some(evaluate) if !is_measured => {
                let measured = self.train(MEASURE, saved.take()).await?;
                measured.fit.prepare_ranking(self, &measured.linked).await?;
                self.measure(&measured).await?;
                if evaluate.retrain { self.train(FINAL, None).await? } else { measured }
            }
            _ => self.train(FINAL, saved).await?,
        };
        let parts = self.publish(TrainRequest::Publish(trained.linked.key)).await?;
        let global = self.global(&trained).await?;
        Ok(self.outcome(parts, global, trained))
    }

    /// Ends the job; its last model is `trained`.
    pub fn outcome(&mut self, mut parts: Vec<PartInfo>, global: Vec<u8>, trained: Trained) -> Outcome {
        let Trained { linked: Linked { counts, .. }, losses, .. } = trained;
        parts.push(PartInfo::of(&global, None, counts.items, 0));
        self.report(Phase::Publish, self.epochs, losses.last().copied());
        let Findings { reports, comparison, rivals, figures, .. } = std::mem::take(&mut self.findings);
        let (global, bytes_pulled) = (global.into(), self.bytes_pulled);
        Outcome { parts, global, reports, comparison, rivals, figures, counts, losses, bytes_pulled }
    }

    /// Trains the model of a run ([`Key::run`]) from the start, or from what an earlier attempt left.
    pub async fn train(&mut self, run: u8, saved: Option<Saved>) -> Result<Trained, Error> {
        // Hosts that have their users already may answer before anybody looks whether the job is still wanted.
        if self.cancel.is_cancelled() {
            return Err(Error::Cancelled);
        }
        let open = self.open(run);
        let (key, mut fit) = (open.key, self.family.fit(&open)?);
        (self.run, self.epochs) = (run, fit.epochs());
        let counts = self.load(open).await?;
        self.report(Phase::Load, 0, None);
        let mut counts = self.admit(key, counts).await?;
        let (items, sums) = self.linked(TrainRequest::Link(key)).await?;
        counts.items = items.iter().map(|count| u64::from(*count)).sum();
        if counts.items == 0 {
            return Err(Error::Diverged("there is not a single positive at the cut".into()));
        }
        self.report(Phase::Link, 0, None);
        let linked = Linked { key, counts, items };
        let start = self.start(&linked, sums, saved).await?;
        let losses = fit.train(self, &linked, start).await?;
        Ok(Trained { linked, fit, losses })
    }

    /// Whether a run is trained without what is held out.
    pub fn is_measuring(&self, run: u8) -> bool {
        self.plan.settings.evaluate.is_some() && run < self.family.models()
    }

    fn open(&self, run: u8) -> Open {
        let (plan, is_measuring) = (self.plan, self.is_measuring(run));
        Open {
            key: Key { job: plan.job, epoch: plan.epoch, run },
            algorithm: plan.settings.algorithm.clone(),
            history_max: plan.settings.history_max,
            seed: plan.settings.seed,
            hosts: plan.hosts.clone(),
            incumbent: plan.incumbent.clone().filter(|_| is_measuring),
            hold_out: plan.settings.evaluate.as_ref().filter(|_| is_measuring).map(|evaluate| evaluate.hold_out),
            base: plan.base.clone().filter(|_| !is_measuring),
            is_count: false,
            page_timeout_ms: u64::try_from(plan.page_timeout.as_millis()).unwrap_or(u64::MAX),
        }
    }

    async fn load(&mut self, open: Open) -> Result<Counts, Error> {
        let key = open.key;
        self.all(&self.plan.nodes(), &TrainRequest::Open(Box::new(open))).await?;
        let mut counts = Counts::default();
        for (node, response) in self.all(&self.plan.hosts.user_nodes(), &TrainRequest::Load(key)).await? {
            let TrainResponse::Loaded(host) = response else { return Err(unexpected(node)) };
            counts.add(host);
        }
        Ok(counts)
    }

    /// Has owners build their side: items of each virtual worker, and sums of the first rows.
    async fn linked(&mut self, request: TrainRequest) -> Result<(Vec<u32>, Vec<Node<Vec<f64>>>), Error> {
        let mut items = vec![0u32; usize::from(VWORKERS)];
        let mut sums = Vec::new();
        for (node, response) in self.all(&self.plan.hosts.item_nodes(), &request).await? {
            let TrainResponse::Linked { items: of_host, sums: partial, bytes_pulled } = response else {
                return Err(unexpected(node));
            };
            for (vworker, count) in of_host {
                *items.get_mut(usize::from(vworker)).ok_or_else(|| unexpected(node))? = count;
            }
            sums.extend(partial);
            self.bytes_pulled += bytes_pulled;
        }
        Ok((items, sums))
    }

    /// Measures by the hosts' ranking; the figures go to [`Job::findings`].
    pub async fn measure(&mut self, trained: &Trained) -> Result<(), Error> {
        let Some(evaluate) = &self.plan.settings.evaluate else { return Ok(()) };
        let request = TrainRequest::Evaluate {
            key: trained.linked.key,
            items: trained.linked.items.clone(),
            users: trained.linked.counts.users,
            cutoffs: evaluate.cutoffs.clone(),
            users_max: evaluate.users_max,
        };
        self.findings.reports = self.reports(trained, &request, &evaluate.cutoffs).await?;
        Ok(())
    }

    /// Sends a request to measure; one report a cut-off.
    async fn reports(
        &mut self,
        trained: &Trained,
        request: &TrainRequest,
        cutoffs: &[u16],
    ) -> Result<Vec<Report>, Error> {
        let (mut sums, mut beside) = (Vec::new(), Vec::new());
        for (node, response) in self.all(&self.plan.hosts.user_nodes(), request).await? {
            let TrainResponse::Evaluated { sums: partial, beside: of_host, bytes_pulled } = response else {
                return Err(unexpected(node));
            };
            sums.extend(partial);
            beside.extend(of_host);
            self.bytes_pulled += bytes_pulled;
        }
        let sums = tree::finish(VWORKERS, sums)?;
        let another = || Error::Internal("a measurement of another length".into());
        let (sums, popular) = sums.split_last_chunk().ok_or_else(another)?;
        let sums: Option<Vec<Sums>> = sums.chunks(Sums::LEN).map(Sums::from_slice).collect();
        let sums = sums.filter(|sums| sums.len() == cutoffs.len());
        let sums = sums.ok_or_else(another)?;
        self.findings.rivals = Rivals::new(*popular);
        self.findings.comparison = self.compared(beside);
        let items = usize::try_from(trained.linked.counts.items).unwrap_or(usize::MAX);
        let shown = self.shown(trained.linked.key, items.saturating_mul(sums.len())).await?;
        self.report(Phase::Evaluate, self.epochs, trained.losses.last().copied());
        if sums.iter().all(Sums::is_empty) {
            return Ok(Vec::new());
        }
        let each = cutoffs.iter().zip(&sums).zip(shown.chunks_exact(items));
        Ok(each.map(|((cutoff, sums), shown)| Report::new(*cutoff, sums, shown)).collect())
    }

    /// The comparison with the live version, from the sums of all hosts; none where one of them could not read that version, and where nothing newer
    /// was held out.
    fn compared(&self, beside: Vec<Node<Vec<f64>>>) -> Option<Comparison> {
        let live = self.plan.incumbent.as_ref()?;
        let sums = tree::finish(VWORKERS, beside).ok()?.try_into().ok()?;
        Some(Comparison::new(live.version, sums)).filter(|comparison| comparison.users > 0.0)
    }

    /// In how many lists each item is, over all hosts: `len` numbers.
    async fn shown(&self, key: Key, len: usize) -> Result<Vec<u32>, Error> {
        let mut shown = vec![0u32; len];
        for node in self.plan.hosts.user_nodes() {
            let blob = self.blob(node, key, Blob::Shown).await?;
            if blob.len() != len * 4 {
                return Err(Error::Malformed { node, reason: "lists over another number of items".into() });
            }
            shown.iter_mut().zip(wire::numbers(&blob)).for_each(|(sum, lists)| *sum = sum.saturating_add(lists));
        }
        Ok(shown)
    }

    /// A blob of a host.
    pub async fn blob(&self, node: u64, key: Key, blob: Blob) -> Result<Bytes, Error> {
        let request = |offset| ReadRequest { source: Source::Blob { key, blob: blob.clone() }, offset };
        blob::fetch(node, |offset| self.peers.read(node, request(offset), self.plan.page_timeout)).await
    }

    /// Has owners write their parts.
    pub async fn publish(&mut self, request: TrainRequest) -> Result<Vec<PartInfo>, Error> {
        let owners = self.plan.hosts.item_nodes();
        let mut parts = Vec::new();
        for (node, response) in self.all(&owners, &request).await? {
            let TrainResponse::Published { parts: stored } = response else { return Err(unexpected(node)) };
            parts.extend(stored);
        }
        parts.sort_unstable_by_key(|part| part.slots);
        if parts.len() != usize::from(VWORKERS) {
            return Err(Error::Internal(format!("{} parts were stored instead of {VWORKERS}", parts.len())));
        }
        Ok(parts)
    }

    /// The global part of a model whose owners have published.
    pub async fn global(&self, trained: &Trained) -> Result<Vec<u8>, Error> {
        trained.fit.global(self, &trained.linked, trained.losses.last().copied().unwrap_or_default()).await
    }

    /// Has user hosts number their items in the order of all.
    pub async fn locate(&mut self, linked: &Linked) -> Result<(), Error> {
        let locate = TrainRequest::Locate { key: linked.key, items: linked.items.clone() };
        self.exchange(&self.plan.hosts.user_nodes(), &locate).await
    }

    /// The family's own answers of `nodes`, in their order.
    pub async fn answers<M: Message>(&self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<(u64, M)>, Error> {
        let read = |(node, response)| match response {
            TrainResponse::Family(answer) => Ok((node, answer.read().map_err(|_| unexpected(node))?)),
            _ => Err(unexpected(node)),
        };
        self.all(nodes, request).await?.into_iter().map(read).collect()
    }

    /// Sends a request to one node, and again if it is lost on the way.
    pub async fn ask(&self, node: u64, request: &TrainRequest) -> Result<TrainResponse, Error> {
        blob::retry(|| self.peers.call(node, request.clone(), self.plan.phase_timeout)).await
    }

    /// Time since some fixed moment, for progress alone.
    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    /// Adds to the progress what hosts pulled and waited in requests that were sent by [`Job::ask`].
    pub fn account(&mut self, bytes_pulled: u64, waited: Duration) {
        self.bytes_pulled += bytes_pulled;
        self.add_waited(waited);
    }

    fn add_waited(&self, waited: Duration) {
        self.waited_us.fetch_add(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Sends `request` to `nodes` and sums the answers over all virtual workers.
    pub async fn sums(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<f64>, Error> {
        Ok(tree::finish(VWORKERS, self.partial_sums(nodes, request).await?)?)
    }

    /// The same before they are added up.
    pub async fn partial_sums(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<Node<Vec<f64>>>, Error> {
        let mut sums = Vec::new();
        for (node, response) in self.all(nodes, request).await? {
            let TrainResponse::Stepped { sums: partial, bytes_pulled } = response else { return Err(unexpected(node)) };
            sums.extend(partial);
            self.bytes_pulled += bytes_pulled;
        }
        Ok(sums)
    }

    /// Sends a request that only moves data.
    pub async fn exchange(&mut self, nodes: &[u64], request: &TrainRequest) -> Result<(), Error> {
        for (node, response) in self.all(nodes, request).await? {
            let TrainResponse::Exchanged { bytes_pulled } = response else { return Err(unexpected(node)) };
            self.bytes_pulled += bytes_pulled;
        }
        Ok(())
    }

    /// Sends a request to all of `nodes` at once; answers in the order of the nodes.
    pub async fn all(&self, nodes: &[u64], request: &TrainRequest) -> Result<Vec<(u64, TrainResponse)>, Error> {
        let one = |node: u64| async move {
            let response = self.ask(node, request).await?;
            Ok::<_, Error>(((node, response), (self.clock)()))
        };
        let answered = try_join_all(nodes.iter().map(|node| one(*node))).await?;
        let (answers, moments): (Vec<_>, Vec<Duration>) = answered.into_iter().unzip();
        let last = moments.iter().max().copied().unwrap_or_default();
        let waited: Duration = moments.iter().map(|moment| last.saturating_sub(*moment)).sum();
        self.add_waited(waited);
        Ok(answers)
    }

    /// Tells that a phase, or a pass of it, is done.
    pub fn report(&self, phase: Phase, epoch: u16, loss: Option<f64>) {
        let seconds = (self.clock)().saturating_sub(self.started).as_secs_f64();
        tracing::info!(job = self.plan.job, ?phase, epoch, loss, seconds, bytes_pulled = self.bytes_pulled, "training");
        (self.progress)(Progress {
            phase,
            epoch,
            epochs: self.epochs,
            is_measuring: self.is_measuring(self.run),
            loss,
            seconds,
            bytes_pulled: self.bytes_pulled,
            waited_seconds: Duration::from_micros(self.waited_us.load(Ordering::Relaxed)).as_secs_f64(),
            hosts: u32::try_from(self.plan.hosts.nodes().len()).unwrap_or(u32::MAX),
        });
    }
}

/// Has hosts end an attempt's sessions. One that does not answer drops them when it opens another, or when it restarts.
async fn close(plan: &JobPlan, peers: &dyn Peers) {
    let key = Key { job: plan.job, epoch: plan.epoch, run: u8::MAX };
    join_all(plan.nodes().into_iter().map(|node| peers.call(node, TrainRequest::Close(key), CLOSE_TIMEOUT))).await;
}

/// The error for a node's answer of the wrong kind.
pub fn unexpected(node: u64) -> Error {
    Error::Malformed { node, reason: "an answer to another question".into() }
}
