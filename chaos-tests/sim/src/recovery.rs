//! The operator's part in a disaster, as `docs/disasters.md` describes it. It runs the code behind `docent recover`
//! on the simulated hosts.

use crate::cluster::{ProcessState, SimCluster};
use crate::links::MachineState;
use crate::member::HostTask;
use crate::recorder::to_micros;
use crate::recovery_tracker::{PendingRecovery, RecoveryOutcome};
use crate::result_slot::ResultSlot;
use docent_checker::backend::InjectionResult;
use docent_checker::history::{FaultRecord, ObservationKind};
use docent_checker::names::MemberKind;
use docent_checker::{Fault, MemberName};
use docent_gateway::Gateway;
use docent_handlers::cluster::ClusterHandlers;
use docent_runtime::disk::{CrashKind, DiskSnapshot};
use docent_types::placement::PlacementChange;
use docent_types::{NodeId, Result, ShardId};
use futures::FutureExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause after the cluster has refused a step, as it does until the coordinators have marked a lost node as down.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const SHARD_RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);

impl SimCluster {
    /// Stops all coordinators, and starts `docent recover --coordinator` on the first among `targets`.
    pub(crate) fn start_coordinator_recovery(
        &mut self,
        fault: &Fault,
        targets: &BTreeSet<MemberName>,
    ) -> InjectionResult {
        let Some(host) = targets.iter().copied().find(|member| member.role == MemberKind::Coordinator) else {
            return InjectionResult::skipped("the target is not a coordinator");
        };
        for coordinator in self.coordinators() {
            self.kill_if_running(coordinator);
        }
        let recovery = PendingRecovery::new(fault.clone(), host, self.now());
        self.hosts[&host].handle.request_recovery(self.lost_node_ids(), recovery.outcome.clone());
        self.start(host);
        self.recoveries.is_metadata_log_lost = true;
        self.recoveries.coordinators = Some(recovery);
        InjectionResult::indeterminate(format!("started the recovery on {host}"))
    }

    /// Destroys the nodes among `targets`, and starts to recover their shards through a surviving node.
    pub(crate) fn lose_nodes(&mut self, fault: &Fault, targets: &BTreeSet<MemberName>) -> InjectionResult {
        let Some(survivor) = self.nodes().into_iter().find(|node| !targets.contains(node)) else {
            return InjectionResult::skipped("no node would survive");
        };
        for node in targets.iter().filter(|member| member.role == MemberKind::Node) {
            self.kill_if_running(*node);
            if let Some(host) = self.hosts.get_mut(node) {
                host.is_permanently_down = true;
            }
        }
        let recovery = PendingRecovery::new(fault.clone(), survivor, self.now());
        self.send_task(survivor, shard_recovery_task(self.lost_node_ids(), recovery.outcome.clone()));
        self.recoveries.shards = Some(recovery);
        InjectionResult::indeterminate(format!("started the recovery through {survivor}"))
    }

    /// Takes the steps that follow the recovery commands which have ended, and returns their records.
    pub(crate) fn finish_recoveries(&mut self) -> Vec<FaultRecord> {
        let mut records = Vec::new();
        if let Some((recovery, outcome)) = take_if_ended(&mut self.recoveries.coordinators) {
            if outcome.is_ok() {
                self.start_recovered_coordinators(recovery.host);
            }
            let members = self.coordinators();
            records.push(self.record_recovery(recovery, outcome, members));
        }
        if let Some((recovery, outcome)) = take_if_ended(&mut self.recoveries.shards) {
            if let Ok(shard_count) = &outcome {
                self.count(ObservationKind::ShardRecoveries, *shard_count);
            }
            // The survivors are affected, because they reopen the recovered replicas.
            let members = self.nodes();
            records.push(self.record_recovery(recovery, outcome, members));
        }
        records
    }

    /// Starts the recovered coordinator, and the others on empty directories.
    fn start_recovered_coordinators(&mut self, recovered: MemberName) {
        // The command has reported success, so its result must survive a power loss.
        self.crash(recovered, CrashKind::DropUnsynced, MachineState::NotListening);
        self.start(recovered);
        for other in self.coordinators().into_iter().filter(|coordinator| *coordinator != recovered) {
            self.restart_with_files(other, &DiskSnapshot::default());
        }
        self.recoveries.is_metadata_log_lost = false;
        self.recoveries.generation += 1;
    }

    fn record_recovery(
        &mut self,
        recovery: PendingRecovery,
        outcome: RecoveryOutcome,
        members: Vec<MemberName>,
    ) -> FaultRecord {
        let PendingRecovery { fault, started_at, .. } = recovery;
        let result = match outcome {
            Ok(group_count) => InjectionResult::injected(format!("Raft groups recovered: {group_count}"), members),
            Err(reason) => {
                self.recoveries.failure = Some(format!("`{fault}` failed: {reason}"));
                InjectionResult::indeterminate(reason)
            }
        };
        self.record_trace("recovery", format_args!("{fault}: {result}"));
        let from_us = to_micros(started_at);
        FaultRecord { from_us, at_us: to_micros(self.now()), step: None, fault, is_end: false, result }
    }

    /// Returns a coordinator that is not a voter again after a recovery.
    pub(crate) fn coordinator_yet_to_rejoin(&self) -> Option<MemberName> {
        if self.recoveries.generation == 0 {
            return None;
        }
        self.coordinators().into_iter().find(|coordinator| {
            let groups = self.hosts[coordinator].handle.groups();
            !groups.iter().any(|status| status.voters.contains(&status.replica))
        })
    }

    fn coordinators(&self) -> Vec<MemberName> {
        (1..=self.topology.coordinators).map(MemberName::coordinator).collect()
    }

    fn lost_node_ids(&self) -> BTreeSet<NodeId> {
        self.moves.cluster_metadata().nodes.keys().copied().filter(|node| !self.node_exists(*node)).collect()
    }

    pub(crate) fn kill_if_running(&mut self, member: MemberName) {
        if self.hosts.get(&member).is_some_and(|host| host.process_state != ProcessState::Down) {
            self.crash(member, CrashKind::KillProcess, MachineState::NotListening);
        }
    }
}

fn take_if_ended(pending: &mut Option<PendingRecovery>) -> Option<(PendingRecovery, RecoveryOutcome)> {
    let outcome = pending.as_ref()?.outcome.take()?;
    Some((pending.take()?, outcome))
}

fn shard_recovery_task(lost_nodes: BTreeSet<NodeId>, outcome: ResultSlot<RecoveryOutcome>) -> HostTask {
    Box::new(move |gateway| async move { outcome.fill(recover_shards(gateway, lost_nodes).await) }.boxed())
}

async fn recover_shards(gateway: Gateway, lost_nodes: BTreeSet<NodeId>) -> RecoveryOutcome {
    let deadline = tokio::time::Instant::now() + SHARD_RECOVERY_TIMEOUT;
    let mut recovered = BTreeSet::new();
    while let Err(error) = try_to_recover_shards(&gateway, &lost_nodes, &mut recovered).await {
        if tokio::time::Instant::now() > deadline {
            return Err(error.to_string());
        }
        tokio::time::sleep(RETRY_PAUSE).await; // simulated: the operator tries again
    }
    Ok(recovered.len() as u64)
}

/// Recovers each shard without a majority from the survivor with the newest log, cancels its split, and then removes
/// the lost nodes.
async fn try_to_recover_shards(
    gateway: &Gateway,
    lost_nodes: &BTreeSet<NodeId>,
    recovered: &mut BTreeSet<ShardId>,
) -> Result<()> {
    let mut survivors = Vec::new();
    for replica in ClusterHandlers::new(gateway).inspect_replicas().await? {
        if replica.has_lost_quorum
            && let Ok(log) = replica.log
        {
            survivors.push((replica.shard, replica.node, log));
        }
    }
    survivors.sort_by_key(|(_, _, log)| std::cmp::Reverse((log.last_term, log.last_index)));
    for (shard, node, log) in survivors {
        if recovered.contains(&shard) {
            continue;
        }
        ClusterHandlers::new(gateway).recover_shard(shard, node, log.last_index).await?;
        recovered.insert(shard);
    }
    for shard in recovered.iter() {
        let collection = gateway.newest_metadata().collections.get(shard.collection).cloned();
        let is_splitting = collection.is_some_and(|collection| collection.shard_splits.contains_key(shard));
        if is_splitting {
            ClusterHandlers::new(gateway).change_placement(PlacementChange::Cancel(*shard), false).await?;
        }
    }
    for node in lost_nodes {
        let is_removed = gateway.newest_metadata().admission.removed_nodes.contains(node);
        if !is_removed {
            ClusterHandlers::new(gateway).change_placement(PlacementChange::Remove(*node), false).await?;
        }
    }
    Ok(())
}
