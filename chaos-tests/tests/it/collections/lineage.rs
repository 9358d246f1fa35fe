//! Runs random sequences of operations on collections and their backups, and compares a cluster with a model.
//!
//! The model holds these promises: a restore brings back nobody who was erased or has opted out in the backup's
//! collection, its ancestors or its replacement, and loses nobody else; a dropped collection accepts restrictions; the
//! status knows each collection's state; and a purge removes the erased people, whatever state any collection is in.
//!
//! `DOCENT_LINEAGE_SEEDS=N` runs the seeds from 1 to N.

use super::backups::{command, run};
use super::{create_collection, delete_collection, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;

const STEP_COUNT: usize = 60;
const USER_COUNT: usize = 12;
const MAX_COLLECTIONS: usize = 4;
/// A profile holds this text only just before its erasure.
const ERASED_TEXT: &str = "Lindenweg";

#[derive(Clone, Copy, Debug, PartialEq)]
enum LifecycleAction {
    Create,
    Erase,
    OptOut,
    BackUp,
    Drop,
    Undrop,
    Delete,
    Restore,
    InterruptRestore,
    Purge,
}

/// The actions with their relative frequencies.
const ACTIONS: [(LifecycleAction, usize); 10] = [
    (LifecycleAction::Create, 1),
    (LifecycleAction::Erase, 4),
    (LifecycleAction::OptOut, 3),
    (LifecycleAction::BackUp, 2),
    (LifecycleAction::Drop, 3),
    (LifecycleAction::Undrop, 2),
    (LifecycleAction::Delete, 2),
    (LifecycleAction::Restore, 4),
    (LifecycleAction::InterruptRestore, 2),
    (LifecycleAction::Purge, 1),
];

/// The users, by number, who are erased or have opted out.
#[derive(Clone, Debug, Default)]
struct UserRestrictions {
    erased: BTreeSet<usize>,
    opted_out: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default)]
struct ExpectedCollection {
    name: String,
    /// The names of the collections from whose backups it descends, oldest first, followed by its own.
    lineage: Vec<String>,
    restrictions: UserRestrictions,
    is_dropped: bool,
    is_restoring: bool,
}

#[derive(Clone)]
struct ExpectedBackup {
    path: String,
    lineage: Vec<String>,
}

struct ExpectedCluster<'a> {
    cluster: &'a TestCluster,
    backup_dir: &'a Path,
    random_bytes: blake3::OutputReader,
    collections: Vec<ExpectedCollection>,
    deleted: Vec<ExpectedCollection>,
    backups: Vec<ExpectedBackup>,
}

impl ExpectedCluster<'_> {
    fn random_below(&mut self, bound: usize) -> usize {
        let mut bytes = [0; 2];
        self.random_bytes.fill(&mut bytes);
        usize::from(u16::from_le_bytes(bytes)) % bound
    }

    fn client(&self, collection: &ExpectedCollection) -> NodeClient {
        self.cluster.client(0).with_collection(&collection.name)
    }

    fn is_possible(&self, action: LifecycleAction, collection: &ExpectedCollection) -> bool {
        let has_room = self.collections.len() < MAX_COLLECTIONS;
        match action {
            LifecycleAction::Create => has_room,
            LifecycleAction::Erase | LifecycleAction::OptOut => !collection.is_restoring,
            LifecycleAction::BackUp => !collection.is_restoring && !collection.is_dropped,
            LifecycleAction::Drop => !collection.is_dropped,
            LifecycleAction::Undrop => collection.is_dropped,
            LifecycleAction::Delete => self.collections.len() > 1,
            LifecycleAction::Restore | LifecycleAction::InterruptRestore => has_room && !self.backups.is_empty(),
            LifecycleAction::Purge => true,
        }
    }

    fn take_random_step(&mut self, step: usize) {
        let index = self.random_below(self.collections.len());
        let collection = self.collections[index].clone();
        let possible = ACTIONS.into_iter().filter(|(action, _)| self.is_possible(*action, &collection));
        let actions: Vec<_> = possible.flat_map(|(action, frequency)| vec![action; frequency]).collect();
        let action = actions[self.random_below(actions.len())];
        let user = self.random_below(USER_COUNT);
        let name = &collection.name;
        println!("step {step}: {action:?} with collection {name} and user {user}");

        match action {
            LifecycleAction::Create => self.create(format!("c{step}")),
            LifecycleAction::Erase => self.erase(index, user),
            LifecycleAction::OptOut => {
                let change = json!({ "consent": { "recommend": false } });
                must(self.client(&collection).patch(&format!("/v1/users/u{user}"), &change));
                self.collections[index].restrictions.opted_out.insert(user);
            }
            LifecycleAction::BackUp => {
                let dir = self.backup_dir.display();
                run(self.cluster, &format!("backup create {dir} --name b{step} --collection {name}"));
                let path = format!("{dir}/collections/{name}/b{step}");
                self.backups.push(ExpectedBackup { path, lineage: collection.lineage });
            }
            LifecycleAction::Drop => {
                run(self.cluster, &format!("collections drop {name} --confirm {name}"));
                self.collections[index].is_dropped = true;
            }
            LifecycleAction::Undrop => {
                run(self.cluster, &format!("collections undrop {name}"));
                self.collections[index].is_dropped = false;
                self.check_users(&self.collections[index]);
            }
            LifecycleAction::Delete => {
                delete_collection(self.cluster, name);
                self.deleted.push(self.collections.remove(index));
            }
            LifecycleAction::Restore | LifecycleAction::InterruptRestore => {
                self.restore(format!("c{step}"), action == LifecycleAction::InterruptRestore);
            }
            LifecycleAction::Purge => self.purge(),
        }
        self.check_states();
    }

    fn create(&mut self, name: String) {
        let events = (0..USER_COUNT).map(|user| json!({ "user_id": format!("u{user}"), "item_id": "lamp" }));
        create_collection(self.cluster, &name).ingest(&Vec::from_iter(events)).unwrap();
        self.collections.push(ExpectedCollection {
            lineage: vec![name.clone()],
            name,
            ..ExpectedCollection::default()
        });
    }

    fn erase(&mut self, index: usize, user: usize) {
        let client = self.client(&self.collections[index]);
        let collection = &mut self.collections[index];
        let path = format!("/v1/users/u{user}");
        let (status, body) = client.put(&path, &json!({ "attributes": { "street": ERASED_TEXT } })).unwrap();
        assert_eq!(status, if collection.is_dropped { 404 } else { 200 }, "{body}");
        must(client.delete(&path));
        collection.restrictions.erased.insert(user);
    }

    fn restore(&mut self, name: String, should_interrupt: bool) {
        let backup_index = self.random_below(self.backups.len());
        let ExpectedBackup { path, mut lineage } = self.backups[backup_index].clone();
        let mut line = format!("backup restore {path} --collection {name}");
        let all = self.collections.iter().chain(&self.deleted);
        let relatives = all.filter(|other| other.lineage[0] == lineage[0] && !other.is_restoring);
        let relatives: BTreeMap<_, _> =
            relatives.map(|other| (other.name.clone(), other.restrictions.clone())).collect();
        let mut restrictions = UserRestrictions::default();
        for (other, other_restrictions) in relatives {
            if !lineage.contains(&other) {
                if self.random_below(3) > 0 {
                    line += &format!(" --ignore-copy {other}");
                    continue;
                }
                line += &format!(" --replaced-by {other}");
            }
            restrictions.erased.extend(other_restrictions.erased);
            restrictions.opted_out.extend(other_restrictions.opted_out);
        }
        let mut is_restoring = false;
        if should_interrupt {
            let mut process = command(self.cluster, &line).stderr(Stdio::piped()).spawn().unwrap();
            let mut notes = BufReader::new(process.stderr.take().unwrap()).lines();
            assert!(notes.any(|note| note.unwrap().contains("sending the records")));
            process.kill().unwrap();
            process.wait().unwrap();
            // While no user has arrived, the restore is several calls from its end. Otherwise it is resumed.
            is_restoring =
                self.cluster.client(0).with_collection(&name).put("/v1/users/probe", &json!({})).unwrap().0 != 200;
        }
        if !is_restoring {
            run(self.cluster, &line);
        }
        lineage.push(name.clone());
        let collection = ExpectedCollection { name, lineage, restrictions, is_dropped: false, is_restoring };
        self.check_users(&collection);
        self.collections.push(collection);
    }

    fn purge(&self) {
        run(self.cluster, "purge --wait --wait-timeout 60");
    }

    fn check_users(&self, collection: &ExpectedCollection) {
        if collection.is_restoring {
            return;
        }
        let client = self.client(collection);
        for user in 0..USER_COUNT {
            let is_erased = must(client.get(&format!("/v1/users/u{user}/events")))["events"] == json!([]);
            assert_eq!(is_erased, collection.restrictions.erased.contains(&user), "user {user} of {collection:?}");
            if !is_erased {
                let has_opted_out = must(client.get(&format!("/v1/users/u{user}/consent")))["recommend"] == false;
                assert_eq!(
                    has_opted_out,
                    collection.restrictions.opted_out.contains(&user),
                    "user {user} of {collection:?}"
                );
            }
        }
    }

    fn check_states(&self) {
        let listed = must(self.cluster.client(0).get("/v1/collections"));
        for collection in &self.collections {
            let expected = match collection {
                ExpectedCollection { is_dropped: true, .. } => "dropped",
                ExpectedCollection { is_restoring: true, .. } => "restoring",
                _ => "active",
            };
            let mut entries = listed["collections"].as_array().unwrap().iter();
            assert_eq!(entries.find(|entry| entry["name"] == collection.name).unwrap()["state"], expected);
        }
        let restoring_count = listed.to_string().matches("restoring").count();
        eventually("the status reports each unfinished restore", || {
            let problems = must(self.cluster.client(0).get("/v1/cluster"))["problems"].to_string();
            problems.matches("restore_unfinished").count() == restoring_count
        });
    }
}

fn run_sequence(seed: u64) {
    println!("seed {seed}");
    let backup_dir = tempfile::tempdir().unwrap();
    let node_settings = format!("backup_dir = {:?}\n", backup_dir.path());
    let mut cluster = TestCluster::start(&TestClusterOptions { node_settings, ..small_cluster_options(1) }).unwrap();
    let mut model = ExpectedCluster {
        cluster: &cluster,
        backup_dir: backup_dir.path(),
        random_bytes: blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof(),
        collections: Vec::new(),
        deleted: Vec::new(),
        backups: Vec::new(),
    };
    model.create("c0".to_owned());
    for step in 1..=STEP_COUNT {
        model.take_random_step(step);
    }
    // The last erasure is in a collection that no purge has marked yet.
    model.purge();
    model.create("last".to_owned());
    model.erase(model.collections.len() - 1, 0);
    model.purge();

    cluster.nodes[0].kill().unwrap();
    run(&cluster, &format!("data-dir search {ERASED_TEXT} --dir {}", cluster.nodes[0].data_dir.display()));
}

#[test]
fn erasures_and_opt_outs_hold_through_any_sequence_of_drops_restores_and_purges() {
    let seed_count = std::env::var("DOCENT_LINEAGE_SEEDS").map_or(2, |count| count.parse().unwrap());
    (1..=seed_count).for_each(run_sequence);
}
