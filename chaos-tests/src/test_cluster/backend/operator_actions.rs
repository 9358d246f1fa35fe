//! Operator actions, run with the `docent` CLI against the live nodes.

use super::{LocalBackend, ResolvedTargets, format_members};
use crate::client::NodeClient;
use crate::test_cluster::{docent_binary, in_collection};
use anyhow::{Context, Result, bail, ensure};
use docent_checker::collections::{DEFAULT_COLLECTION, SECOND_COLLECTION};
use docent_checker::history::Observation;
use docent_checker::{ClusterRoles, Fault, FaultTarget, GroupName, InjectionResult, MemberKind, MemberName};
use docent_client::ErrorKind;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

/// The timeout of one CLI call, in seconds.
const CLI_TIMEOUT_S: &str = "10";
/// How long to wait for the coordinators to mark a killed node as down: their `node_timeout_ms` plus a margin.
const FAILURE_DETECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long to wait for a new node to become ready. The wait is short because active faults may prevent it from
/// joining.
const JOIN_TIMEOUT: Duration = Duration::from_secs(6);

/// Trains a small model for enough epochs that a later fault can interrupt the job.
const TRAIN_ARGS: [&str; 7] = ["train", "--algorithm", "ials", "--dim", "32", "--epochs", "120"];

/// Two splits in LightGBM's format, which prefer items that suit the user, and among those the popular ones.
const RANKER_FILE: &str = "\
tree
num_tree_per_iteration=1
feature_names=embedding.cosine popularity
Tree=0
split_feature=0 1
threshold=0.2 2
decision_type=2 2
left_child=-1 -2
right_child=1 -3
leaf_value=1 2 4
leaf_count=6 1 1
is_linear=0
end of trees
";
/// One row for each leaf of [`RANKER_FILE`].
const RANKER_SAMPLES: &str = "embedding.cosine,popularity,score\n0,3,1\n0.5,1,2\n0.5,3,4\n";

/// The exit code of the CLI for an invalid command line, which it reports before it sends anything.
const USAGE_EXIT_CODE: i32 = 2;

impl LocalBackend {
    pub(super) fn apply_operator(
        &mut self,
        fault: &Fault,
        roles: &ClusterRoles,
        resolve: impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        match fault {
            Fault::Join { zone } => {
                let (name, is_ready) = self.join(zone.as_deref())?;
                let outcome = if is_ready { "joined" } else { "was started but has not joined yet" };
                Ok(InjectionResult::injected(format!("{name} {outcome}"), [name]))
            }
            Fault::Drain(target) => self.apply_node_command("drain", members_or_skip!(resolve(target))),
            Fault::Resume(target) => self.apply_node_command("resume", members_or_skip!(resolve(target))),
            Fault::Remove(target) => self.remove(members_or_skip!(resolve(target))),
            Fault::Replace(target) => self.replace(members_or_skip!(resolve(target))),
            Fault::LosePermanently(target) => self.lose_permanently(members_or_skip!(resolve(target))),
            Fault::RecoverCoordinators(target) => self.recover_coordinators(&members_or_skip!(resolve(target))),
            Fault::RestartWith { on, version } => self.restart_with(members_or_skip!(resolve(on)), version),
            _ => {
                if self.has_collections {
                    let result = self.apply_in_collection(SECOND_COLLECTION, fault, roles, &resolve)?;
                    self.observer.record(Observation::Note { text: format!("{fault}: {result}") });
                }
                self.apply_in_collection(DEFAULT_COLLECTION, fault, roles, &resolve)
            }
        }
    }

    /// Applies an action on the shards or the models of one collection.
    fn apply_in_collection(
        &self,
        collection: &str,
        fault: &Fault,
        roles: &ClusterRoles,
        resolve: &impl Fn(&FaultTarget) -> ResolvedTargets,
    ) -> Result<InjectionResult> {
        let apply = |arguments: &[&str]| self.apply_cli_command(&in_collection(collection, arguments), BTreeSet::new());
        match fault {
            Fault::MoveShard { shard, from, to } => {
                let sources = members_or_skip!(resolve(from));
                let destinations = members_or_skip!(resolve(to));
                self.move_shard(collection, *shard, roles, &sources, &destinations)
            }
            Fault::SplitShard(shard) => apply(&["shards", "split", &shard.to_string()]),
            Fault::CancelSplit(shard) => apply(&["shards", "cancel", &shard.to_string()]),
            // Without a holdout, no version is held back because it scores lower on random events.
            Fault::Train if self.has_collections => apply(&[&TRAIN_ARGS[..], &["--holdout", "0"]].concat()),
            Fault::Train => apply(&TRAIN_ARGS),
            Fault::ImportVectors => {
                let items = self.write_vector_file("i")?;
                let users = self.write_vector_file("u")?;
                apply(&["models", "import-vectors", &items, "--users", &users, "--holdout", "0"])
            }
            Fault::ImportRanker => {
                let ranker = self.write_input_file("ranker.txt", RANKER_FILE)?;
                let samples = self.write_input_file("samples.csv", RANKER_SAMPLES)?;
                apply(&["models", "import-ranker", &ranker, "--samples", &samples, "--dim", "8"])
            }
            Fault::RollBack => apply(&["models", "rollback"]),
            Fault::Activate { version } => match version.or(self.activatable_version(collection)?) {
                Some(version) => apply(&["models", "activate", &version.to_string()]),
                None => Ok(InjectionResult::skipped("there is no staged or retired version to activate")),
            },
            other => bail!("{other} is not an operator action"),
        }
    }

    /// Writes vectors for every second of the workload's first items or users, and returns the file's path.
    fn write_vector_file(&self, id_prefix: &str) -> Result<String> {
        let mut text = "id,x,y\n".to_owned();
        for number in (0..200).step_by(2) {
            let (y, x) = f64::from(number).sin_cos();
            text += &format!("{id_prefix}{number},{x},{y}\n");
        }
        self.write_input_file(&format!("vectors-{id_prefix}.csv"), &text)
    }

    /// Writes a file for a command to read, and returns its path.
    fn write_input_file(&self, name: &str, text: &str) -> Result<String> {
        let path = self.cluster.dir().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }

    /// Moves a replica of `shard` from a member of `from` to a member of `to`.
    ///
    /// The source is the candidate with the newest replica, so repeating the same step moves the replica there and
    /// back. The destination is the first running candidate without a replica of the shard.
    fn move_shard(
        &self,
        collection: &str,
        shard: GroupName,
        roles: &ClusterRoles,
        from: &BTreeSet<MemberName>,
        to: &BTreeSet<MemberName>,
    ) -> Result<InjectionResult> {
        let status = self.cluster_status().context("no node returns the cluster status")?;
        let ids = self.node_ids(&status);
        let shards = status["shards"].as_array().map(Vec::as_slice).unwrap_or_default();
        let mut shard_id = shard.to_string();
        if collection != DEFAULT_COLLECTION {
            let described = self.get_from_any_node(&format!("/v1/collections/{collection}"));
            shard_id = format!("{shard}@{}", described.context("no node describes the collection")?["id"]);
        }
        let shard_status = shards.iter().find(|entry| entry["id"] == shard_id.as_str());
        let replicas =
            shard_status.and_then(|entry| entry["replicas"].as_array()).map(Vec::as_slice).unwrap_or_default();
        let replica_id = |name: &MemberName| replica_id_on_node(replicas, *ids.get(name)?);
        let is_up = |name: &&MemberName| roles.members.iter().any(|role| role.member == **name && role.is_up);

        let source = from.iter().filter(|name| replica_id(name).is_some()).max_by_key(|name| replica_id(name));
        let target = to.iter().filter(is_up).find(|name| replica_id(name).is_none());
        let (Some(source), Some(target)) = (source, target) else {
            return Ok(InjectionResult::skipped(format!(
                "no replica of {shard} can move from {} to {}",
                format_members(from),
                format_members(to)
            )));
        };
        let [source_id, target_id] = [source, target].map(|name| ids.get(name).map(u64::to_string).unwrap_or_default());
        let arguments = ["shards", "move", &shard.to_string(), "--from", &source_id, "--to", &target_id];
        self.apply_cli_command(&in_collection(collection, &arguments), [*source, *target].into())
    }

    /// Returns the node id that the cluster assigned to a member.
    fn node_id(&self, name: MemberName) -> Result<u64> {
        let status = self.cluster_status().context("no node returns the cluster status")?;
        self.node_ids(&status).get(&name).copied().with_context(|| format!("{name} is not a member of the cluster"))
    }

    fn run_cli(&self, arguments: &[&str]) -> Result<Output> {
        let running_nodes =
            self.members().into_iter().filter(|name| name.role == MemberKind::Node && self.is_up(*name));
        let nodes: Vec<String> =
            running_nodes.filter_map(|name| Some(self.member(name).ok()?.query_addr.clone())).collect();
        let mut command = Command::new(docent_binary()?);
        crate::credentials::direct_cli_to(&mut command, &nodes);
        Ok(command.args(["--timeout", CLI_TIMEOUT_S]).args(arguments).output()?)
    }

    /// Runs a CLI command and classifies it as applied, rejected or indeterminate.
    fn apply_cli_command(&self, arguments: &[&str], members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let output = self.run_cli(&[&["--output", "json"], arguments].concat())?;
        let command = format!("docent {}", arguments.join(" "));
        if output.status.success() {
            return Ok(InjectionResult::injected(command, members));
        }

        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        if may_have_been_applied(output.status.code(), &stderr) {
            Ok(InjectionResult::indeterminate(format!("{command}: {stderr}")))
        } else {
            Ok(InjectionResult::skipped(format!("{command} was rejected: {stderr}")))
        }
    }

    fn apply_node_command(&mut self, verb: &str, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut result = InjectionResult::skipped("the fault has no target");
        for name in &members {
            let id = self.node_id(*name)?.to_string();
            result = self.apply_cli_command(&["nodes", verb, &id], members.clone())?;
            if !result.is_injected() {
                return Ok(result);
            }
        }
        Ok(result)
    }

    fn remove(&mut self, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let result = self.apply_node_command("remove", members.clone())?;
        if result.is_injected() {
            for name in members {
                self.observer.mark_removed(name);
                self.member_mut(name)?.kill()?;
            }
        }
        Ok(result)
    }

    /// Kills each node, waits until it is marked as down, removes it, and starts a new node in the same zone.
    fn replace(&mut self, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let mut affected = BTreeSet::new();
        for name in members {
            let id = self.node_id(name)?;
            self.member_mut(name)?.kill()?;
            self.paused.remove(&name);
            self.wait_until_marked_down(id)?;
            let result = self.remove([name].into())?;
            if !result.is_injected() {
                return Ok(result);
            }
            let roles = self.members_without_roles();
            let zone = roles.members.iter().find(|role| role.member == name).map(|role| role.zone.as_str());
            let (replacement, _is_ready) = self.join(zone.filter(|zone| !zone.is_empty()))?;
            affected.extend([name, replacement]);
        }
        Ok(InjectionResult::injected(format!("replaced: {}", format_members(&affected)), affected))
    }

    /// Kills the nodes and wipes their data, recovers the shards that lost their quorum from the survivors, and removes
    /// the nodes.
    fn lose_permanently(&mut self, members: BTreeSet<MemberName>) -> Result<InjectionResult> {
        let ids = members.iter().map(|name| self.node_id(*name)).collect::<Result<Vec<_>>>()?;
        self.kill_members(&members, false)?;
        for name in &members {
            self.observer.mark_removed(*name);
            self.cluster.wipe_node(name.number as usize - 1)?;
        }
        ids.into_iter().try_for_each(|id| self.wait_until_marked_down(id))?;
        let recovered = self.recover_all()?;
        let result = self.remove(members.clone())?;
        if result.is_injected() {
            Ok(InjectionResult::injected(
                format!("permanently lost {}; recovered {recovered}", format_members(&members)),
                members,
            ))
        } else {
            Ok(result)
        }
    }

    /// Stops all coordinators, recovers the first among `targets`, and starts the others on empty directories.
    fn recover_coordinators(&mut self, targets: &BTreeSet<MemberName>) -> Result<InjectionResult> {
        let coordinators: BTreeSet<MemberName> =
            self.members().into_iter().filter(|name| name.role == MemberKind::Coordinator).collect();
        let Some(recovered) = coordinators.intersection(targets).next().copied() else {
            return Ok(InjectionResult::skipped("the target is not a coordinator"));
        };
        self.kill_members(&coordinators, false)?;
        self.observer.read_logs(&self.cluster);
        self.observer.forget_coordinator_leader();
        self.member(recovered)?.run_coordinator_recovery()?;
        self.restart(recovered)?;
        for other in coordinators.iter().copied().filter(|name| *name != recovered) {
            if self.member(other)?.data_dir.exists() {
                self.member(other)?.wipe_data()?;
            }
            self.restart(other)?;
        }
        Ok(InjectionResult::injected(format!("recovered the coordinators on {recovered}"), coordinators))
    }

    /// Recovers every shard that has lost its quorum from the surviving replica with the longest log.
    fn recover_all(&mut self) -> Result<String> {
        let inspection = self.run_cli(&["recover", "--output", "json"])?;
        let inspection: Value = serde_json::from_slice(&inspection.stdout).context("docent recover")?;
        let mut survivors: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for replica in inspection["lost"].as_array().map(Vec::as_slice).unwrap_or_default() {
            let (Some(shard), Some(node), Some(last)) =
                (replica["shard"].as_str(), replica["node"].as_u64(), replica["last_index"].as_u64())
            else {
                bail!("cannot parse a replica in the output of docent recover: {replica}");
            };
            if replica["error"] == "" {
                let best = survivors.entry(shard).or_insert((last, node));
                *best = (*best).max((last, node));
            }
        }
        let mut recovered_shards = Vec::new();
        for (shard, (last, node)) in survivors {
            let [node, last_index] = [node, last].map(|number| number.to_string());
            let arguments =
                ["recover", "--shard", shard, "--from", &node, "--last-index", &last_index, "--accept-loss"];
            let result = self.apply_cli_command(&arguments, BTreeSet::new())?;
            ensure!(result.is_injected(), "{result}");
            self.observer.record(Observation::Recovered { shard: shard.parse()?, last });
            recovered_shards.push(format!("{shard}@{last}"));
        }
        ensure!(!recovered_shards.is_empty(), "no shard lost its majority");
        Ok(recovered_shards.join(", "))
    }

    /// Starts a new node and waits up to `JOIN_TIMEOUT` for it. Returns its name and whether it is ready.
    fn join(&mut self, zone: Option<&str>) -> Result<(MemberName, bool)> {
        self.cluster.launch_node(zone)?;
        let name = MemberName::node(self.cluster.nodes.len() as u32);
        let client = NodeClient::with_timeout(&self.member(name)?.query_addr, Duration::from_secs(1));
        let start = Instant::now();
        while !client.is_ready() && start.elapsed() < JOIN_TIMEOUT {
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok((name, client.is_ready()))
    }

    fn wait_until_marked_down(&self, id: u64) -> Result<()> {
        let start = Instant::now();
        while self.is_marked_down(id) != Some(true) {
            ensure!(
                start.elapsed() < FAILURE_DETECTION_TIMEOUT,
                "the coordinators have not marked node {id} as down after {FAILURE_DETECTION_TIMEOUT:?}"
            );
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Returns whether the cluster reports a node as down, or `None` if no node responds.
    fn is_marked_down(&self, id: u64) -> Option<bool> {
        let status = self.cluster_status()?;
        Some(status["nodes"].as_array()?.iter().any(|node| node["id"] == id && node["is_alive"] == false))
    }

    fn activatable_version(&self, collection: &str) -> Result<Option<u64>> {
        let listed = self.run_cli(&in_collection(collection, &["models", "list", "--output", "json"]))?;
        let listed: Value = serde_json::from_slice(&listed.stdout).context("docent models list")?;
        let models = listed["models"].as_array().map(Vec::as_slice).unwrap_or_default();
        let can_go_live = |model: &&Value| model["state"] == "staged" || model["state"] == "retired";
        Ok(models.iter().filter(can_go_live).filter_map(|model| model["version"].as_u64()).max())
    }

    fn restart_with(&mut self, members: BTreeSet<MemberName>, version: &str) -> Result<InjectionResult> {
        let binary = match version {
            "current" => self.cluster.binary.clone(),
            "previous" => match std::env::var_os("DOCENT_PREVIOUS") {
                Some(path) => PathBuf::from(path),
                None => {
                    return Ok(InjectionResult::skipped("set DOCENT_PREVIOUS to the docent binary of another version"));
                }
            },
            path => PathBuf::from(path),
        };
        if !binary.is_file() {
            return Ok(InjectionResult::skipped(format!("there is no {}", binary.display())));
        }
        for name in &members {
            self.member_mut(*name)?.binary = binary.clone();
            self.restart(*name)?;
        }
        Ok(InjectionResult::injected(
            format!("restarted {} with {}", format_members(&members), binary.display()),
            members,
        ))
    }

    /// Cancels the drain of those given nodes that are draining.
    pub(super) fn resume_draining_nodes(&mut self, members: &BTreeSet<MemberName>) -> Result<()> {
        let Some(status) = self.cluster_status() else { return Ok(()) };
        let ids = self.node_ids(&status);
        for node in status["nodes"].as_array().map(Vec::as_slice).unwrap_or_default() {
            let is_selected = ids.iter().any(|(name, id)| members.contains(name) && node["id"] == *id);
            if is_selected && node["state"] == "draining" {
                self.apply_cli_command(&["nodes", "resume", &node["id"].to_string()], BTreeSet::new())?;
            }
        }
        Ok(())
    }
}

/// Returns true unless the exit code or the JSON error of a failed CLI command proves that it had no effect.
fn may_have_been_applied(exit_code: Option<i32>, stderr: &str) -> bool {
    if exit_code == Some(USAGE_EXIT_CODE) {
        return false;
    }
    let last_line = stderr.lines().last().unwrap_or_default();
    let response: Value = serde_json::from_str(last_line).unwrap_or_default();
    let Some(kind) = response["error"]["kind"].as_str() else { return true };
    // The CLI also reports `unavailable` if it sent an idempotent request to every node and got no response.
    matches!(
        ErrorKind::from_name(kind),
        ErrorKind::Unknown | ErrorKind::DeadlineExceeded | ErrorKind::Internal | ErrorKind::Unavailable
    )
}

/// Returns the id of the replica on the given node, from a shard's `replicas` in the cluster status.
fn replica_id_on_node(replicas: &[Value], node_id: u64) -> Option<u64> {
    replicas.iter().find(|replica| replica["node"] == node_id)?["id"].as_u64()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_kind_and_not_the_message_decides_whether_a_command_may_have_been_applied() {
        let stderr = |kind: &str| format!(r#"{{"error":{{"kind":"{kind}","message":"unknown node"}}}}"#);
        assert!(!may_have_been_applied(Some(1), &stderr("not_found")));
        assert!(may_have_been_applied(Some(1), &stderr("unknown")));
        assert!(may_have_been_applied(Some(3), &stderr("unavailable")));
        assert!(!may_have_been_applied(Some(USAGE_EXIT_CODE), "error: unknown flag"));
        assert!(may_have_been_applied(None, ""), "a killed CLI may have sent its request");
    }
}
