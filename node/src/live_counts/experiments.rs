//! A user shard's leader's side of experiments: counting them within a budget of CPU time, and removing the enrollments
//! of those that are over.

use crate::internal_error;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_collection::LocalCollection;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, UserReplicaState};
use crate::replicas::long_reads::read_blocking_at_leader;
use crate::replicas::service_state::ServiceState;
use docent_feedback::experiments::{CountContext, count_experiment, sample_traffic};
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_serving::products::ProductDirectories;
use docent_shard::users::enrollments::scan_enrollments;
use docent_types::collection::CollectionState;
use docent_types::command::UserCommand;
use docent_types::experiment::currencies::ExperimentCurrencies;
use docent_types::experiment::results::ExperimentCounts;
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{CountRequest, ExperimentId};
use docent_types::metadata::ClusterMetadata;
use docent_types::schema::Schema;
use docent_types::upgrade::Feature;
use docent_types::{CollectionId, ItemId, Keyspace, Result, codec};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A count is paid for by this many times its duration, which limits an experiment to 2 % of a core for each shard.
const COUNT_COST_FACTOR: u32 = 50;
/// How far counting may run ahead of its budget. Small experiments therefore always report their latest events.
const MAX_BUDGET_DEBT: Duration = Duration::from_secs(60);
/// The time between sweeps for enrollments that an earlier sweep has missed, as after a change of leader.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// The wait before a sweep. A node that does not know the final counts yet would count the enrollments again.
const SWEEP_DELAY: Duration = Duration::from_secs(10);
/// Timeout for one step of a sweep.
const SWEEP_STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the size of one log entry of a sweep.
const MAX_USERS_PER_PROPOSAL: usize = 1_000;

/// The latest count of one experiment. The lock is held while the next one is computed.
type CountSlot = Arc<tokio::sync::Mutex<Option<CachedExperimentCounts>>>;

/// A shard's latest count of each experiment.
#[derive(Debug, Default)]
pub(crate) struct ExperimentCountCache(parking_lot::Mutex<BTreeMap<ExperimentId, CountSlot>>);

impl ServiceState for ExperimentCountCache {}

#[derive(Debug)]
struct CachedExperimentCounts {
    counts: ExperimentCounts,
    /// The state of the shard and of the schema that was counted.
    log_index: u64,
    schema_revision: u64,
    has_currencies: bool,
    /// Whether the experiment had ended when it was counted.
    has_ended: bool,
    /// The monotonic time at which all counts so far are paid for.
    paid_until: Duration,
}

/// Counts experiments on the shards that this node leads.
pub(crate) struct ExperimentCounter<'a> {
    schema: Arc<Schema>,
    product_directories: &'a ProductDirectories,
    clock: Arc<dyn Clock>,
    threads: BlockingExecutor,
    /// Whether counts may name their currencies.
    has_currencies: bool,
}

impl<'a> ExperimentCounter<'a> {
    pub(crate) fn new(collection: &'a LocalCollection, clock: Arc<dyn Clock>, threads: BlockingExecutor) -> Self {
        let schema = collection.state().schema.clone();
        let has_currencies = collection.view().cluster.supports(Feature::RevenueByCurrency);
        ExperimentCounter {
            schema,
            product_directories: &collection.product_directories,
            clock,
            threads,
            has_currencies,
        }
    }

    /// Returns a sample of a shard's recent traffic. Its size is limited, so it needs neither a budget nor a cache.
    pub(crate) async fn sample_traffic(
        self,
        replica: &LocalReplica,
        users: Arc<UserReplicaState>,
        request: CountRequest,
        deadline: Deadline,
    ) -> Result<TrafficSample> {
        let ExperimentCounter { schema, product_directories, clock, threads, has_currencies } = self;
        let product_id = product_lookup(&schema, product_directories, deadline).await?;
        let counted_at_ms = clock.now_ms();
        let slots = replica.slots;
        read_blocking_at_leader(replica, threads, deadline, move |view| {
            let context = CountContext { request: &request, schema: &schema, counted_at_ms, product_id: &product_id };
            let mut sample = sample_traffic(&users.machine, view, slots, context)?;
            if !has_currencies {
                sample.backend.currencies = ExperimentCurrencies::default();
                sample.with_browsers.currencies = ExperimentCurrencies::default();
            }
            Ok(sample)
        })
        .await
    }

    /// Returns a shard's counts: current ones if the budget allows, and otherwise the latest. If the caller times out,
    /// the count still finishes and is cached for the next call.
    pub(crate) async fn count(
        self,
        replica: &LocalReplica,
        users: Arc<UserReplicaState>,
        request: CountRequest,
        deadline: Deadline,
    ) -> Result<ExperimentCounts> {
        let ExperimentCounter { schema, product_directories, clock, threads, has_currencies } = self;
        ensure_not_restoring(replica)?;
        let slot = users.services.get::<ExperimentCountCache>().0.lock().entry(request.id).or_default().clone();
        let lock = async { Ok(slot.lock_owned().await) };
        let mut cached = deadline.run_with_timeout("counting an experiment", lock).await?;

        let counted_at_ms = clock.now_ms();
        let (view, log_index) = replica.read_at_leader(deadline, |_| replica.view()).await?;
        if let Some(cached) = cached.as_mut() {
            if (cached.log_index, cached.schema_revision, cached.has_currencies)
                == (log_index, schema.revision, has_currencies)
            {
                cached.counts.counted_at_ms = counted_at_ms;
                return Ok(cached.counts.clone());
            }
            let is_over_budget = cached.paid_until > clock.monotonic() + MAX_BUDGET_DEBT;
            let needs_final_count = request.has_ended && !cached.has_ended;
            if is_over_budget && !needs_final_count {
                return Ok(cached.counts.clone());
            }
        }

        let product_id = product_lookup(&schema, product_directories, deadline).await?;
        let slots = replica.slots;
        let count_and_cache = move || {
            let started_at = clock.monotonic();
            let context = CountContext { request: &request, schema: &schema, counted_at_ms, product_id: &product_id };
            let mut counts = count_experiment(&users.machine, &*view, slots, context)?;
            if !has_currencies {
                counts.currencies = ExperimentCurrencies::default();
            }

            let cost = clock.monotonic().saturating_sub(started_at) * COUNT_COST_FACTOR;
            let paid_until = cached.as_ref().map_or(started_at, |cached| cached.paid_until.max(started_at)) + cost;
            *cached = Some(CachedExperimentCounts {
                counts: counts.clone(),
                log_index,
                schema_revision: schema.revision,
                has_currencies,
                has_ended: request.has_ended,
                paid_until,
            });
            Ok(counts)
        };
        threads.run_blocking(count_and_cache).await.map_err(internal_error)?
    }
}

/// Returns a function that gives the product of a variant, and any other item unchanged.
async fn product_lookup(
    schema: &Schema,
    directories: &ProductDirectories,
    deadline: Deadline,
) -> Result<Box<dyn Fn(ItemId) -> ItemId + Send>> {
    let Some(attribute) = &schema.product_attribute else { return Ok(Box::new(|item_id: ItemId| item_id)) };
    let directory = directories.wait_for(attribute, deadline).await?;
    Ok(Box::new(move |item_id: ItemId| directory.product_id(&item_id)))
}

/// The task that removes the enrollments of experiments whose results are final, from the shards that this node leads.
pub(crate) struct EnrollmentSweeper {
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    pub(crate) threads: BlockingExecutor,
}

impl EnrollmentSweeper {
    /// Sweeps at intervals, and soon after an experiment has become final or was removed.
    pub(crate) async fn run(mut self) -> Result<()> {
        let mut full_sweep = Deadline::after(SWEEP_INTERVAL);
        let mut known = unsettled_experiments(&self.cluster_metadata.borrow());
        loop {
            let changed = self.cluster_metadata.wait_for(|metadata| unsettled_experiments(metadata) != known);
            let is_node_stopping = matches!(tokio::time::timeout(full_sweep.remaining(), changed).await, Ok(Err(_)));
            if is_node_stopping {
                return Ok(());
            }
            let metadata = self.cluster_metadata.borrow().clone();
            let previous = std::mem::replace(&mut known, unsettled_experiments(&metadata));
            let is_full_sweep = full_sweep.has_passed();
            if is_full_sweep {
                full_sweep = Deadline::after(SWEEP_INTERVAL);
            }
            let due: BTreeSet<CollectionId> =
                known.keys().copied().filter(|id| is_full_sweep || previous.get(id) != known.get(id)).collect();
            if due.is_empty() {
                continue;
            }

            tokio::time::sleep(SWEEP_DELAY).await; // Lets every node learn of the final counts.
            for replica in self.replicas.owning_slots() {
                if replica.shard_id.keyspace == Keyspace::Users
                    && due.contains(&replica.shard_id.collection)
                    && let Some(collection) = metadata.collections.get(replica.shard_id.collection)
                    && let Err(error) = self.sweep_shard(&replica, collection.clone()).await
                {
                    tracing::debug!(shard = %replica.shard_id, %error, "could not remove enrollments");
                }
            }
        }
    }

    async fn sweep_shard(&self, replica: &LocalReplica, collection: Arc<CollectionState>) -> Result<()> {
        let (_, users) = self.replicas.user_replica(replica.shard_id)?;
        users.services.get::<ExperimentCountCache>().0.lock().retain(|id, _| !collection.is_experiment_settled(*id));
        if !replica.group.is_leader() {
            return Ok(());
        }

        let slots = replica.slots;
        let scan = read_blocking_at_leader(replica, self.threads, Deadline::after(SWEEP_STEP_TIMEOUT), move |view| {
            let mut user_ids = Vec::new();
            let mut experiments = BTreeSet::new();
            scan_enrollments(view, slots, |user_id, mut enrollments| {
                enrollments.retain(|enrollment| collection.is_experiment_settled(enrollment.experiment));
                if !enrollments.is_empty() {
                    user_ids.push(user_id);
                    experiments.extend(enrollments.iter().map(|enrollment| enrollment.experiment));
                }
                Ok(())
            })?;
            Ok((user_ids, experiments))
        });
        let (user_ids, experiments) = scan.await?;

        for user_ids in user_ids.chunks(MAX_USERS_PER_PROPOSAL) {
            let command = UserCommand::RemoveEnrollments {
                user_ids: user_ids.to_vec(),
                experiments: experiments.iter().copied().collect(),
            };
            replica.propose(codec::encode(&command), Deadline::after(SWEEP_STEP_TIMEOUT)).await?;
        }
        Ok(())
    }
}

/// Returns the experiments that are not final, for each collection that has ever had one.
fn unsettled_experiments(metadata: &ClusterMetadata) -> BTreeMap<CollectionId, Vec<ExperimentId>> {
    let mut by_collection = BTreeMap::new();
    for collection in metadata.collections.iter() {
        if collection.last_experiment_id != ExperimentId::default() {
            let unsettled = collection.experiments.values().filter(|experiment| !experiment.is_final);
            by_collection.insert(collection.id, unsettled.map(|experiment| experiment.id).collect());
        }
    }
    by_collection
}
