//! Loads a train/test split into a cluster, trains the hybrid model and any baselines, and scores their lists.

use crate::Args;
use crate::figures::{Lists, Scores, Sets, score};
use crate::sets::{Parts, items_by_user};
use anyhow::{Result, ensure};
use docent_chaos::corpus::{Cluster, Event, Metadata, draw};
use docent_chaos::lab::{Lab, Options};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The longest list that the API returns.
pub(crate) const POPULAR: usize = 1_000;

/// Starts a cluster and trains the default algorithm on the events. `--train-args` overrides `flag`.
pub(crate) fn hybrid(args: &Args, events: &[Event], metadata: &Metadata, flag: &str) -> Result<Cluster> {
    let mut cluster = Cluster::load(Lab::start(&Options::default())?, events, metadata)?;
    let is_overridden = args.train_args.split([' ', '=']).any(|word| flag.split(' ').next() == Some(word));
    train(args, &mut cluster, &format!("{} {}", if is_overridden { "" } else { flag }, args.train_args))?;
    Ok(cluster)
}

fn train(args: &Args, cluster: &mut Cluster, flags: &str) -> Result<()> {
    let trained = cluster.train(flags)?;
    println!("  {} in {:.1} s: docent train --wait --force {}", trained.family, trained.seconds, flags.trim());
    if args.verbose {
        trained.output.lines().for_each(|line| println!("    | {line}"));
    }
    Ok(())
}

/// Sends one query for each user in the ground truth and returns the lists.
pub(crate) fn ask(cluster: &Cluster, truth: &Sets, request: impl Fn(u32) -> Value) -> Result<Lists> {
    let requests: Vec<_> = truth.keys().map(|user| (*user, request(*user))).collect();
    Ok(truth.keys().copied().zip(cluster.ask(&requests)?).collect())
}

/// Scores the same ranking for all users, after removing each user's `excluded` items.
pub(crate) fn score_ranking(ranking: &[u32], excluded: &Sets, truth: &Sets, k: usize) -> Scores {
    let list = |user| ranking.iter().copied().filter(|item| !has(excluded, user, *item)).take(k).collect();
    score(&truth.keys().map(|user| (*user, list(*user))).collect(), truth, k)
}

pub(crate) fn has(sets: &Sets, user: u32, item: u32) -> bool {
    sets.get(&user).is_some_and(|items| items.contains(&item))
}

pub(crate) struct Trial<'a> {
    args: &'a Args,
    pub(crate) cluster: Cluster,
    /// Each user's training items.
    pub(crate) seen: Sets,
    /// Each user's test items, excluding those that are also among the user's training items.
    pub(crate) truth: Sets,
    k: usize,
    baselines: BTreeMap<&'static str, Scores>,
}

impl<'a> Trial<'a> {
    /// Starts a cluster and trains the hybrid model, which stays live until [`QualityExperiment::score_baseline`]
    /// trains another one.
    pub(crate) fn start(args: &'a Args, parts: Parts, metadata: &Metadata, flag: &str, k: usize) -> Result<Self> {
        let (train, mut test) = parts;
        let seen = items_by_user(&train);
        test.retain(|event| !has(&seen, event.user, event.item));
        let mut truth: Vec<_> = items_by_user(&test).into_iter().collect();
        if let Some(users) = args.users {
            truth.sort_by_cached_key(|(user, _)| draw("sample", user));
            truth.truncate(users as usize);
        }
        let cluster = hybrid(args, &train, metadata, flag)?;
        Ok(Trial { args, cluster, seen, truth: truth.into_iter().collect(), k, baselines: BTreeMap::new() })
    }

    /// Scores the lists that the live version returns with default request options.
    pub(crate) fn live(&self) -> Result<Scores> {
        let is_most = self.truth.len() * 2 > self.seen.len();
        let mut lists = if is_most { self.cluster.export(self.k)? } else { Lists::new() };
        // An export omits users who would get only popular items, so those are queried directly.
        let mut missing = self.truth.clone();
        missing.retain(|user, _| !lists.contains_key(user));
        lists.extend(ask(&self.cluster, &missing, |_| json!({ "n": self.k }))?);
        self.score(&lists)
    }

    /// Scores the lists. Like the reference evaluator, it fails if a list contains one of the user's training items.
    pub(crate) fn score(&self, lists: &Lists) -> Result<Scores> {
        for (user, list) in lists {
            ensure!(!list.iter().any(|item| has(&self.seen, *user, *item)), "user {user} gets a training item");
        }
        Ok(score(lists, &self.truth, self.k))
    }

    /// Scores `popularity`, or the named algorithm with its default settings. Each algorithm is trained only once.
    pub(crate) fn baseline(&mut self, name: &'static str) -> Result<Scores> {
        if name == "popularity" {
            return Ok(score_ranking(&self.cluster.list("popular", POPULAR)?, &self.seen, &self.truth, self.k));
        }
        if !self.baselines.contains_key(name) {
            // A blend learns its weights on the held-out part.
            let holdout = if name == "blend" { "" } else { "--holdout 0" };
            train(self.args, &mut self.cluster, &format!("--algorithm {name} {holdout}"))?;
            self.baselines.insert(name, self.live()?);
        }
        Ok(self.baselines[name].clone())
    }
}
