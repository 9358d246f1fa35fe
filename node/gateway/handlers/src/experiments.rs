//! Starts, reports and ends experiments, and watches the running ones.
//!
//! A report asks every user shard for its counts, and needs no coordinator. If a shard is missing, it shows the counts
//! that were recorded last and says so, because a partial sum would be misleading.

use docent_api::experiment_plans::ExperimentPlan;
use docent_api::experiments::{Experiment, ExperimentPhase, StartExperimentRequest};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::gateway::metadata::find_scenario;
use docent_gateway::routing::concurrent::{join_all, try_join_all};
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::splits::retry_after_splits;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::collection::CollectionState;
use docent_types::experiment::results::{ArmCounts, ExperimentCounts, ExperimentResults, MAX_HISTORY_POINTS};
use docent_types::experiment::rollout::RolloutCondition;
use docent_types::experiment::traffic::TrafficSample;
use docent_types::experiment::{CountRequest, ExperimentChange, ExperimentMetric, ExperimentState};
use docent_types::schedule::check_name;
use docent_types::upgrade::Feature;
use docent_types::{CollectionId, Error, ErrorKind, Keyspace, Result};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a report waits for the shards' counts.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the monitor waits for them. Nobody is waiting for it, and a large shard may need this long.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a plan waits for the shards' samples.
const PLAN_TIMEOUT: Duration = Duration::from_secs(8);
/// Time between two checks of the running experiments.
const MONITOR_INTERVAL: Duration = Duration::from_secs(5);

/// The operations on experiments, and their monitor.
#[derive(Clone, Copy)]
pub struct ExperimentHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ExperimentHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Starts an experiment. Repeating the call while it runs changes nothing.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `NotFound` for an unknown scenario, version or schedule; `Conflict` if the name is
    /// taken, if a running experiment overlaps, or if a version cannot serve.
    pub fn start_experiment(self, request: StartExperimentRequest) -> BoxFuture<'a, Result<Experiment>> {
        let work = async move {
            let definition = self.to_definition(request)?;
            let name = definition.name.clone();
            self.change_experiment(ExperimentChange::Start { definition, now_ms: self.gateway.clock().now_ms() })
                .await?;
            let experiment = self.find_experiment(&name).map_err(|_| not_seen_yet_error(&name, "started"))?;
            Ok(self.report_with(&experiment, experiment.counts.as_ref()))
        };
        self.gateway.admit(Operation::StartExperiment, work)
    }

    /// Estimates how long an experiment would need, from a sample of every user shard.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `NotFound` for an unknown scenario; `Unavailable` if a shard is missing.
    pub fn plan_experiment(self, request: StartExperimentRequest) -> BoxFuture<'a, Result<ExperimentPlan>> {
        let work = async move {
            let definition = self.to_definition(request)?;
            // The scenarios choose the metric, so a misspelt one would give the plan of another experiment.
            for name in definition.arms.iter().flat_map(|arm| &arm.scenario).chain(&definition.scenario) {
                find_scenario(&self.gateway.collection(), name)?;
            }
            let sample = self.sample_traffic(&CountRequest::for_sample(definition.attribution.clone())).await?;
            Ok(ExperimentPlan::new(&self.gateway.collection(), &definition, &sample))
        };
        self.gateway.admit(Operation::PlanExperiment, work)
    }

    fn to_definition(self, request: StartExperimentRequest) -> Result<docent_types::experiment::ExperimentDefinition> {
        let can_count_goal = self.gateway.newest_metadata().supports(Feature::GoalCounts);
        request.into_definition(&self.gateway.collection(), can_count_goal)
    }

    async fn sample_traffic(self, request: &CountRequest) -> Result<TrafficSample> {
        let deadline = Deadline::after(PLAN_TIMEOUT);
        let sample_shard = |shard| async move {
            let request = ShardRequest::SampleTraffic { shard, request: request.clone() };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::TrafficSample(sample) => Ok(*sample),
                _ => Err(unexpected_shard_response(shard)),
            }
        };
        let sample_all_shards = || async {
            try_join_all(self.gateway.metadata_view()?.shards(Keyspace::Users).into_iter().map(sample_shard)).await
        };
        Ok(TrafficSample::from_shards(retry_after_splits(sample_all_shards).await?))
    }

    /// Lists all experiments with their results but without their history, newest first.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_experiments(self) -> BoxFuture<'a, Result<Vec<Experiment>>> {
        let work = async move {
            let mut experiments: Vec<_> = self.gateway.collection().experiments.values().cloned().collect();
            experiments.sort_by_key(|experiment| Reverse(experiment.id));
            let reports = join_all(experiments.iter().map(|experiment| self.report(experiment))).await;
            Ok(reports.into_iter().map(|report| Experiment { history: Vec::new(), ..report }).collect())
        };
        self.gateway.admit(Operation::ListExperiments, work)
    }

    /// Returns an experiment with its results.
    ///
    /// # Errors
    /// `NotFound` if there is no such experiment.
    pub fn get_experiment(self, name: String) -> BoxFuture<'a, Result<Experiment>> {
        let work = async move { Ok(self.report(&*self.find_experiment(&name)?).await) };
        self.gateway.admit(Operation::GetExperiment, work)
    }

    /// Ends an experiment and records its final counts. It ends even if a shard cannot count; the monitor then records
    /// the counts later.
    ///
    /// # Errors
    /// `NotFound` if there is no such experiment; `Unavailable` if the coordinators have no leader.
    pub fn end_experiment(self, name: String) -> BoxFuture<'a, Result<Experiment>> {
        let work = async move {
            check_name(&name)?;
            let end = ExperimentChange::End { name: name.clone(), now_ms: self.gateway.clock().now_ms() };
            self.change_experiment(end).await?;
            self.report_ended(&name).await
        };
        self.gateway.admit(Operation::EndExperiment, work)
    }

    /// Gives all users the scenario and the version of an arm, by default the winner, and ends the experiment.
    ///
    /// # Errors
    /// `NotFound` for an unknown experiment or arm; `Conflict` if there is no winner, or the arm fails `condition` or
    /// cannot be rolled out; `PermissionDenied` if it replaces a scenario, and the caller may not change scenarios.
    pub fn roll_out_experiment(
        self,
        name: String,
        arm_name: Option<String>,
        mut condition: RolloutCondition,
    ) -> BoxFuture<'a, Result<Experiment>> {
        let work = async move {
            let experiment = self.find_experiment(&name)?;
            let arm = match (arm_name, experiment.rolled_out_arm()) {
                (Some(arm_name), _) => find_arm(&experiment, &arm_name)?,
                (None, Some(arm)) => arm,
                (None, None) => self.find_winner(&experiment).await?,
            };
            if experiment.definition.own_scenario(arm).is_some() {
                self.gateway.principal().authorize(Operation::ChangeScenarios)?;
            }
            if !self.gateway.newest_metadata().supports(Feature::ActionPreconditions) {
                // The coordinators cannot check the condition yet, so this node does, with their latest state.
                self.gateway.change_cluster_metadata(CoordinatorRequest::GetMetadataIndex).await?;
                self.gateway.collection().check_rollout(&*self.find_experiment(&name)?, arm, &condition)?;
                condition = RolloutCondition::default();
            }
            let now_ms = self.gateway.clock().now_ms();
            self.change_experiment(ExperimentChange::RollOut { id: experiment.id, arm, now_ms, condition }).await?;
            self.report_ended(&name).await
        };
        self.gateway.admit(Operation::RollOutExperiment, work)
    }

    /// Returns the index of the winning arm. Unlike a report, it fails if a shard cannot count.
    async fn find_winner(self, experiment: &ExperimentState) -> Result<usize> {
        let counts = if experiment.is_final {
            experiment.counts.clone()
        } else {
            Some(self.count_experiment(experiment, REPORT_TIMEOUT).await?)
        };
        match self.report_with(experiment, counts.as_ref()).verdict.winner {
            Some(winner) => find_arm(experiment, &winner),
            None => {
                let name = &experiment.definition.name;
                let message = format!("experiment {name} has no winner; name an arm to roll it out anyway");
                Err(Error::new(ErrorKind::Conflict, message))
            }
        }
    }

    /// Reports an experiment that was just ended, and records its final counts if all shards can count.
    async fn report_ended(self, name: &str) -> Result<Experiment> {
        let experiment = self.find_experiment(name)?;
        if experiment.is_running() {
            return Err(not_seen_yet_error(name, "ended"));
        }
        if !experiment.is_final {
            let counts = match self.count_experiment(&experiment, REPORT_TIMEOUT).await {
                Ok(counts) => counts,
                Err(error) => return Ok(self.report_without_shards(&experiment, &error)),
            };
            self.record_counts(&experiment, counts).await?;
        }
        Ok(self.report(&*self.find_experiment(name)?).await)
    }

    /// Deletes an ended experiment with its results.
    ///
    /// # Errors
    /// `NotFound` if there is no such experiment; `Conflict` while it is running.
    pub fn remove_experiment(self, name: String) -> BoxFuture<'a, Result<()>> {
        let work = async move {
            check_name(&name)?;
            self.change_experiment(ExperimentChange::Remove { name }).await
        };
        self.gateway.admit(Operation::RemoveExperiment, work)
    }

    async fn change_experiment(self, change: ExperimentChange) -> Result<()> {
        self.gateway.change_cluster_metadata(CoordinatorRequest::ChangeExperiment(change)).await
    }

    fn find_experiment(self, name: &str) -> Result<Arc<ExperimentState>> {
        check_name(name)?;
        let experiment = self.gateway.collection().experiments.get(name).cloned();
        experiment.ok_or_else(|| Error::new(ErrorKind::NotFound, format!("there is no experiment {name:?}")))
    }

    /// Reports an experiment with its final counts, or else with the shards' latest ones.
    async fn report(self, experiment: &ExperimentState) -> Experiment {
        if experiment.is_final {
            return self.report_with(experiment, experiment.counts.as_ref());
        }
        match self.count_experiment(experiment, REPORT_TIMEOUT).await {
            Ok(counts) => self.report_with(experiment, Some(&counts)),
            Err(error) => self.report_without_shards(experiment, &error),
        }
    }

    fn report_without_shards(self, experiment: &ExperimentState, error: &Error) -> Experiment {
        let mut report = self.report_with(experiment, experiment.counts.as_ref());
        let cause = &error.message;
        report.warnings.push(format!("these are the last recorded figures, because a shard did not count: {cause}"));
        report
    }

    fn report_with(self, experiment: &ExperimentState, counts: Option<&ExperimentCounts>) -> Experiment {
        Experiment::new(experiment, counts, &self.gateway.collection())
    }

    /// Sums the counts of all user shards, and caps outliers. Fails if any shard is missing.
    async fn count_experiment(self, experiment: &ExperimentState, timeout: Duration) -> Result<ExperimentCounts> {
        let deadline = Deadline::after(timeout);
        let count_shard = |shard| async move {
            let request = experiment.count_request();
            let request = ShardRequest::CountExperiment { shard, request };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::ExperimentCounts(counts) => Ok(counts),
                _ => Err(unexpected_shard_response(shard)),
            }
        };
        let count_all_shards = || async {
            try_join_all(self.gateway.metadata_view()?.shards(Keyspace::Users).into_iter().map(count_shard)).await
        };

        let arms = vec![ArmCounts::default(); experiment.arms.len()];
        let mut total = ExperimentCounts::new(i64::MAX, arms);
        for counts in retry_after_splits(count_all_shards).await? {
            total.add_shard(counts);
        }
        total.cap_outliers();
        Ok(total)
    }

    /// Checks the experiments of all collections for the life of the node. Every node publishes their gauges, and one
    /// also records their counts and applies their guardrails. It does no harm if two nodes do so for a while.
    pub fn monitor_experiments(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            // Each collection with experiments gets its own monitor, so that a slow one delays no other's guardrail.
            let mut monitored = BTreeSet::new();
            let mut monitors = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(finished) = monitors.next() => {
                        monitored.remove(&finished);
                    }
                    () = tokio::time::sleep(MONITOR_INTERVAL) => {} // New experiments are looked for periodically.
                }
                let metadata = self.gateway.newest_metadata();
                for collection in metadata.collections.iter().filter(|collection| needs_monitor(collection)) {
                    if let Ok(gateway) = self.gateway.in_collection(collection.id)
                        && monitored.insert(collection.id)
                    {
                        monitors.push(async move { ExperimentHandlers::new(&gateway).monitor_collection().await });
                    }
                }
            }
        })
    }

    /// Checks the experiments of this collection for as long as it needs a monitor, and then returns its id.
    fn monitor_collection(self) -> BoxFuture<'a, CollectionId> {
        Box::pin(async move {
            let mut published = BTreeSet::new();
            loop {
                let metadata = self.gateway.newest_metadata();
                let collection = self.gateway.collection_in(&metadata);
                if !needs_monitor(&collection) {
                    self.publish_running(&published, &BTreeSet::new());
                    return collection.id;
                }
                let first_alive_node = metadata.nodes.values().find(|node| node.is_alive).map(|node| node.id);
                let is_recorder = first_alive_node == Some(self.gateway.router().local_node_id);
                let unsettled = collection.experiments.values().filter(|experiment| !experiment.is_final);
                for result in join_all(unsettled.map(|experiment| self.check_experiment(experiment, is_recorder))).await
                {
                    if let Err(error) = result {
                        tracing::debug!(%error, "could not check an experiment");
                    }
                }

                let running =
                    collection.running_experiments().map(|experiment| experiment.definition.name.clone()).collect();
                self.publish_running(&published, &running);
                published = running;
                tokio::time::sleep(MONITOR_INTERVAL).await; // Experiments are checked periodically.
            }
        })
    }

    /// Tells which experiments' gauges are current, because a gauge cannot be removed.
    fn publish_running(self, published: &BTreeSet<String>, running: &BTreeSet<String>) {
        for name in published.union(running) {
            metrics::gauge!("docent_experiment_running", &self.gauge_labels(name))
                .set(f64::from(running.contains(name)));
        }
    }

    /// Returns the labels of an experiment. The default collection has none of its own, so that its series continue.
    fn gauge_labels(self, experiment: &str) -> Vec<(&'static str, String)> {
        let mut labels = vec![("experiment", experiment.to_owned())];
        if !self.gateway.collection_id().is_default() {
            labels.push(("collection", self.gateway.collection_name().to_string()));
        }
        labels
    }

    async fn check_experiment(self, experiment: &ExperimentState, is_recorder: bool) -> Result<()> {
        let counts = self.count_experiment(experiment, MONITOR_TIMEOUT).await?;
        publish_gauges(&self.report_with(experiment, Some(&counts)), &self.gauge_labels(&experiment.definition.name));
        if !is_recorder {
            return Ok(());
        }

        let results = ExperimentResults::new(experiment, Some(&counts));
        if experiment.is_running() && !results.harmful_arms.is_empty() {
            let point = results.history_point(counts.counted_at_ms);
            let arms = results.harmful_arms;
            tracing::warn!(experiment = experiment.definition.name, ?arms, "the guardrail stops arms of an experiment");
            let now_ms = self.gateway.clock().now_ms();
            let stop = ExperimentChange::StopArms { id: experiment.id, arms, counts, point, now_ms };
            return self.change_experiment(stop).await;
        }
        if !experiment.is_running() || is_history_point_due(experiment, &counts) {
            self.record_counts(experiment, counts).await?;
        }
        Ok(())
    }

    /// Stores counts in the cluster metadata. They are final if they were requested for an ended experiment.
    async fn record_counts(self, experiment: &ExperimentState, counts: ExperimentCounts) -> Result<()> {
        let point = ExperimentResults::new(experiment, Some(&counts)).history_point(counts.counted_at_ms);
        let is_final = !experiment.is_running();
        self.change_experiment(ExperimentChange::Record { id: experiment.id, counts, point, is_final }).await
    }
}

fn find_arm(experiment: &ExperimentState, arm_name: &str) -> Result<usize> {
    let definition = &experiment.definition;
    let names: Vec<&str> = definition.arms.iter().map(|arm| arm.name.as_str()).collect();
    names.iter().position(|name| *name == arm_name).ok_or_else(|| {
        let message = format!("experiment {} has no such arm; its arms are {}", definition.name, names.join(", "));
        Error::new(ErrorKind::NotFound, message).with_field_prefix("arm")
    })
}

fn needs_monitor(collection: &CollectionState) -> bool {
    collection.dropped.is_none() && collection.experiments.values().any(|experiment| !experiment.is_final)
}

/// Returns true if counts are worth a change of the cluster metadata. Points become rarer as the experiment ages,
/// because the history would drop them again.
fn is_history_point_due(experiment: &ExperimentState, counts: &ExperimentCounts) -> bool {
    let Some(recorded) = &experiment.counts else { return true };
    if counts.corrects_date_of(recorded, experiment.started_ms) {
        return true;
    }
    let min_gap_ms = (counts.counted_at_ms - experiment.started_ms) / MAX_HISTORY_POINTS as i64;
    recorded.arms != counts.arms && counts.counted_at_ms - recorded.counted_at_ms > min_gap_ms
}

fn not_seen_yet_error(name: &str, action: &str) -> Error {
    let message = format!("experiment {name} was {action}, but this node has not learned of it yet; repeat the call");
    Error::new(ErrorKind::Unknown, message)
}

/// Publishes the figures of the whole cluster.
fn publish_gauges(experiment: &Experiment, labels: &[(&'static str, String)]) {
    if experiment.state == ExperimentPhase::Ended {
        return;
    }
    let is_mismatch = experiment.sample_ratio.is_mismatch;
    metrics::gauge!("docent_experiment_sample_ratio_mismatch", labels).set(f64::from(is_mismatch));
    for arm in &experiment.arms {
        let arm_labels = [labels, &[("arm", arm.name.clone())]].concat();
        metrics::gauge!("docent_experiment_users", &arm_labels).set(arm.users as f64);
        for metric in ExperimentMetric::ALL {
            let Some(figures) = arm.metric(metric) else { continue };
            let labels = [&arm_labels[..], &[("metric", metric.name().to_owned())]].concat();
            metrics::gauge!("docent_experiment_per_user", &labels).set(figures.per_user);
        }
    }
}
