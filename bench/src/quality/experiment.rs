//! Loads a train/test split into a cluster, trains the hybrid model and any baselines, and scores their lists.

use crate::quality::QualityArgs;
use crate::quality::datasets::{TrainTestEvents, items_by_user};
use crate::quality::scoring::{ItemsByUser, RankingsByUser, ScoresByUser, score};
use anyhow::{Result, ensure};
use docent_chaos::corpus::{CorpusCluster, CorpusEvent, CorpusMetadata, seeded_random};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

/// The longest list that the API returns.
pub(crate) const MAX_LIST_LENGTH: usize = 1_000;

/// Starts a cluster and trains the default algorithm on the events. `--train-args` overrides `flag`.
pub(crate) fn start_and_train_hybrid(
    args: &QualityArgs,
    events: &[CorpusEvent],
    metadata: &CorpusMetadata,
    flag: &str,
) -> Result<CorpusCluster> {
    // An ablation runs its sections side by side, and restarts their nodes many times.
    let options = if args.ablation.is_some() { args.unreplicated_cluster_options(1) } else { args.cluster_options() };
    let mut cluster = CorpusCluster::load(TestCluster::start(&options)?, events, metadata)?;
    let is_overridden = args.train_args.split([' ', '=']).any(|word| flag.split(' ').next() == Some(word));
    let default_flag = if is_overridden { "" } else { flag };
    train(args, &mut cluster, &format!("{default_flag} {}", args.train_args))?;
    Ok(cluster)
}

fn train(args: &QualityArgs, cluster: &mut CorpusCluster, flags: &str) -> Result<()> {
    let trained = cluster.train(flags)?;
    println!("  {} in {:.1} s: docent train --wait --force {}", trained.algorithm, trained.seconds, flags.trim());
    if args.verbose {
        for line in trained.output.lines() {
            println!("    | {line}");
        }
    }
    Ok(())
}

/// Sends one query for each user in the ground truth and returns the lists.
pub(crate) fn recommend_for_users(
    cluster: &CorpusCluster,
    truth: &ItemsByUser,
    request: impl Fn(u32) -> Value,
) -> Result<RankingsByUser> {
    let requests: Vec<_> = truth.keys().map(|user| (*user, request(*user))).collect();
    Ok(truth.keys().copied().zip(cluster.recommend_all(&requests)?).collect())
}

/// Scores the same ranking for all users, after removing each user's `excluded` items.
pub(crate) fn score_ranking(ranking: &[u32], excluded: &ItemsByUser, truth: &ItemsByUser, k: usize) -> ScoresByUser {
    let list = |user| ranking.iter().copied().filter(|item| !user_has_item(excluded, user, *item)).take(k).collect();
    score(&truth.keys().map(|user| (*user, list(*user))).collect(), truth, k)
}

pub(crate) fn user_has_item(sets: &ItemsByUser, user: u32, item: u32) -> bool {
    sets.get(&user).is_some_and(|items| items.contains(&item))
}

pub(crate) struct QualityExperiment<'a> {
    args: &'a QualityArgs,
    pub(crate) cluster: CorpusCluster,
    /// Each user's training items.
    pub(crate) seen: ItemsByUser,
    /// Each user's test items, excluding those that are also among the user's training items.
    pub(crate) ground_truth: ItemsByUser,
    k: usize,
}

impl<'a> QualityExperiment<'a> {
    /// Starts a cluster and trains the hybrid model, which stays live until another one is trained.
    pub(crate) fn start(
        args: &'a QualityArgs,
        split: TrainTestEvents,
        metadata: &CorpusMetadata,
        flag: &str,
        k: usize,
    ) -> Result<Self> {
        let (train, mut test) = split;
        let seen = items_by_user(&train);
        test.retain(|event| !user_has_item(&seen, event.user, event.item));
        let mut truth: Vec<_> = items_by_user(&test).into_iter().collect();
        if let Some(users) = args.users {
            truth.sort_by_cached_key(|(user, _)| seeded_random("sample", user));
            truth.truncate(users as usize);
        }
        let cluster = start_and_train_hybrid(args, &train, metadata, flag)?;
        Ok(QualityExperiment { args, cluster, seen, ground_truth: truth.into_iter().collect(), k })
    }

    /// Scores the lists that the live version returns with default request options.
    pub(crate) fn score_live_version(&self) -> Result<ScoresByUser> {
        let needs_most_users = self.ground_truth.len() * 2 > self.seen.len();
        let mut lists =
            if needs_most_users { self.cluster.export_recommendations(self.k)? } else { RankingsByUser::new() };
        // An export omits users whom the cluster has never seen, so those are queried directly.
        let mut missing = self.ground_truth.clone();
        missing.retain(|user, _| !lists.contains_key(user));
        lists.extend(recommend_for_users(&self.cluster, &missing, |_| json!({ "n": self.k }))?);
        self.score(&lists)
    }

    /// Scores the lists. Like the reference evaluator, it fails if a list contains one of the user's training items.
    pub(crate) fn score(&self, lists: &RankingsByUser) -> Result<ScoresByUser> {
        for (user, list) in lists {
            ensure!(
                !list.iter().any(|item| user_has_item(&self.seen, *user, *item)),
                "user {user} is recommended an item of their training data"
            );
        }
        Ok(score(lists, &self.ground_truth, self.k))
    }

    /// Trains the named algorithm with its default settings on all training events, and scores it.
    pub(crate) fn train_and_score_algorithm(&mut self, name: &str) -> Result<ScoresByUser> {
        train(self.args, &mut self.cluster, &format!("--algorithm {name} --holdout 0"))?;
        self.score_live_version()
    }
}
