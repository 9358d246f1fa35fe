//! Section `new-people`: evaluates cold-start users. Each fold excludes a different fifth of the users from training,
//! and the scores of all folds are pooled.

use crate::Args;
use crate::figures::{Must, NDCG_10, Report, Scores, Sets, score};
use crate::sets::{self, Parts};
use crate::trial::{POPULAR, ask, hybrid, score_ranking};
use anyhow::{Result, ensure};
use docent_chaos::corpus::{Cluster, Event, Metadata, draw};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const K: usize = 10;
const KNOWN_MAX: usize = 10;
const KNOWN: [usize; 5] = [0, 1, 2, 5, KNOWN_MAX];
const QUESTIONS: usize = 5;
/// Offsets larger than any user id, so that each set of onboarding questions is answered under a new id.
const ALIASES: [u32; 2] = [1_000_000, 2_000_000];

pub(crate) fn movielens(args: &Args, report: &mut Report) -> Result<()> {
    measure(args, report, &deal(args, sets::movielens(args.validation)?), &sets::movies()?)
}

pub(crate) fn foursquare(args: &Args, report: &mut Report) -> Result<()> {
    measure(args, report, &deal(args, sets::foursquare(args.validation)?), &sets::venues()?)
}

/// Evaluates users who have no events, before and after setting their country to that of their first row.
pub(crate) fn frappe(args: &Args, report: &mut Report) -> Result<()> {
    let mut folds = deal(args, sets::frappe(args.validation)?);
    let mut metadata = Metadata { user_attributes: &[("country", "text")], ..Metadata::default() };
    for event in &mut folds.events {
        let user = || json!({ "attributes": { "country": event.context()["country"] } });
        metadata.users.entry(event.user).or_insert_with(user);
        event.context.clear();
    }
    let [mut with, mut without, mut popularity] = <[Scores; 3]>::default();
    for (train, unseen) in (0..args.folds).map(|fold| folds.parts(fold)) {
        let (cluster, truth) = (hybrid(args, &train, &metadata, "")?, sets::items_by_user(&unseen));
        popularity.extend(score_ranking(&cluster.list("popular", K)?, &Sets::new(), &truth, K));
        without.extend(score(&ask(&cluster, &truth, |_| json!({ "n": K }))?, &truth, K));
        cluster.put("user", &metadata.users, &truth.keys().copied().collect())?;
        with.extend(score(&ask(&cluster, &truth, |_| json!({ "n": K }))?, &truth, K));
    }
    report.title("6. New people, 0 known items", with.len());
    report.compare(NDCG_10, ("country", &with), ("no attribute", &without), Must::Win);
    report.compare(NDCG_10, ("country", &with), ("popularity", &popularity), Must::Nothing);
    Ok(())
}

struct Folds {
    /// Sorted by user and time.
    events: Vec<Event>,
    by_user: BTreeMap<u32, u32>,
}

impl Folds {
    fn parts(&self, fold: u32) -> Parts {
        self.events.iter().cloned().partition(|event| self.by_user[&event.user] != fold)
    }
}

/// Joins the training and test events and assigns the users to five folds. Validation uses only the training set and a
/// different assignment.
fn deal(args: &Args, (mut events, later): Parts) -> Folds {
    events.extend(later);
    events.sort_by_key(|event| (event.user, event.time_ms));
    // A check-in that appears in both the training and the test set is a single event.
    events.dedup();
    let mut users: Vec<u32> = sets::histories(&events).map(|history| history[0].user).collect();
    users.sort_by_cached_key(|user| draw("folds", (user, args.validation)));
    Folds { events, by_user: users.into_iter().zip((0..5).cycle()).collect() }
}

fn measure(args: &Args, report: &mut Report, folds: &Folds, metadata: &Metadata) -> Result<()> {
    let (mut by_known, mut popularity) = (KNOWN.map(|_| Scores::new()), Scores::new());
    let mut by_questions = <[Scores; 2]>::default();
    for (train, unseen) in (0..args.folds).map(|fold| folds.parts(fold)) {
        let (cluster, unseen) = (hybrid(args, &train, metadata, "")?, sets::without_repeats(unseen));
        // Fetch these lists before the held-out users' events can affect them.
        let popular = cluster.list("popular", POPULAR)?;
        let questions = [cluster.list("onboarding", QUESTIONS)?, cluster.list("popular", QUESTIONS)?];
        let (first, later) = sets::cut(&unseen, |length| length.min(KNOWN_MAX), false);
        let (excluded, truth) = (sets::items_by_user(&first), sets::items_by_user(&later));
        popularity.extend(score_ranking(&popular, &excluded, &truth, K));
        let mut sent = 0;
        for (known, scores) in KNOWN.into_iter().zip(&mut by_known) {
            let events = sets::histories(&first).flat_map(|history| history.iter().take(known).skip(sent));
            cluster.send(&events.cloned().collect::<Vec<_>>())?;
            sent = known;
            scores.extend(score(&ask(&cluster, &truth, |user| excluding(&excluded[&user]))?, &truth, K));
        }
        onboard(&cluster, &unseen, &questions, &mut by_questions)?;
    }
    report.title("6. New people", popularity.len());
    for (known, scores) in KNOWN.iter().zip(&by_known) {
        report.compare(NDCG_10, (&format!("{known} known"), scores), ("popularity", &popularity), Must::NotLose);
    }
    let [onboarding, popular] = &by_questions;
    report.title("6. Five questions", onboarding.len());
    report.compare(NDCG_10, ("onboarding", onboarding), ("five popular", popular), Must::Win);
    Ok(())
}

/// Simulates onboarding, in which users like the offered items that are in their real history. The items of both
/// question sets are excluded from the ground truth and from all lists.
fn onboard(cluster: &Cluster, unseen: &[Event], questions: &[Vec<u32>; 2], scores: &mut [Scores; 2]) -> Result<()> {
    let asked: BTreeSet<u32> = questions.iter().flatten().copied().collect();
    let rest: Vec<Event> = unseen.iter().filter(|event| !asked.contains(&event.item)).cloned().collect();
    let truth = sets::items_by_user(&rest);
    for ((questions, scores), alias) in questions.iter().zip(scores).zip(ALIASES) {
        ensure!(questions.len() == QUESTIONS, "{} questions instead of {QUESTIONS}", questions.len());
        let likes = unseen.iter().filter(|event| questions.contains(&event.item));
        cluster.send(&likes.map(|event| Event { user: event.user + alias, ..event.clone() }).collect::<Vec<_>>())?;
        let requests: Vec<_> = truth.keys().map(|user| (user + alias, excluding(&asked))).collect();
        scores.extend(score(&truth.keys().copied().zip(cluster.ask(&requests)?).collect(), &truth, K));
    }
    Ok(())
}

fn excluding(items: &BTreeSet<u32>) -> Value {
    json!({ "n": K, "exclude_ids": items.iter().map(u32::to_string).collect::<Vec<_>>() })
}
