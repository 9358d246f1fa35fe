//! Section `new-users`: evaluates cold-start users. Each fold excludes a different fifth of the users from training,
//! and the scores of all folds are pooled.

use crate::quality::datasets::{self, TrainTestEvents};
use crate::quality::experiment::{MAX_LIST_LENGTH, recommend_for_users, score_ranking, start_and_train_hybrid};
use crate::quality::scoring::{ItemsByUser, NDCG_10, QualityReport, QualityRequirement, ScoresByUser, score};
use crate::quality::{QualityArgs, ablation};
use anyhow::{Result, ensure};
use docent_chaos::corpus::{CorpusCluster, CorpusEvent, CorpusMetadata, seeded_random};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const K: usize = 10;
const MAX_KNOWN_ITEMS: usize = 10;
/// An ablation scores all users of the first fold, who are few, when they have this many items.
const ABLATED_KNOWN_ITEMS: usize = 5;
const KNOWN_ITEM_COUNTS: [usize; 5] = [0, 1, 2, ABLATED_KNOWN_ITEMS, MAX_KNOWN_ITEMS];
const QUESTIONS: usize = 5;
/// Offsets that are added to a user's id, so that each set of onboarding questions is answered under a new id. They are
/// larger than any real user id.
const ALIAS_OFFSETS: [u32; 2] = [1_000_000, 2_000_000];

pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    measure(args, report, &assign_folds(args, datasets::movielens(args.validation)?), &datasets::movies()?)
}

pub(crate) fn foursquare(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    measure(args, report, &assign_folds(args, datasets::foursquare(args.validation)?), &datasets::venues()?)
}

/// Evaluates users who have no events, before and after setting their country to that of their first row.
pub(crate) fn frappe(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let mut folds = assign_folds(args, datasets::frappe(args.validation)?);
    let mut metadata = CorpusMetadata { user_attributes: &[("country", "text")], ..CorpusMetadata::default() };
    for event in &mut folds.events {
        let user = || json!({ "attributes": { "country": event.context()["country"] } });
        metadata.users.entry(event.user).or_insert_with(user);
        event.context.clear();
    }
    let mut with_country = ScoresByUser::new();
    let mut without_country = ScoresByUser::new();
    let mut popularity = ScoresByUser::new();
    for fold in 0..args.folds {
        let (train, unseen) = folds.split(fold);
        let mut cluster = start_and_train_hybrid(args, &train, &metadata, "")?;
        let truth = datasets::items_by_user(&unseen);
        popularity.extend(score_ranking(&cluster.fetch_list("popular", K)?, &ItemsByUser::new(), &truth, K));
        without_country.extend(score(&recommend_for_users(&cluster, &truth, |_| json!({ "n": K }))?, &truth, K));
        cluster.put_entities("user", &metadata.users, &truth.keys().copied().collect())?;
        with_country.extend(score(&recommend_for_users(&cluster, &truth, |_| json!({ "n": K }))?, &truth, K));
        if fold == 0 {
            ablation::measure(args, "new-users, by country", &mut cluster, |cluster, _| {
                Ok(score(&recommend_for_users(cluster, &truth, |_| json!({ "n": K }))?, &truth, K))
            })?;
        }
    }
    report.print_title("New users, 0 known items", with_country.len());
    report.compare(NDCG_10, ("country", &with_country), ("no attribute", &without_country), QualityRequirement::Win);
    report.compare(NDCG_10, ("country", &with_country), ("popularity", &popularity), QualityRequirement::Unconstrained);
    Ok(())
}

struct UserFolds {
    /// Sorted by user and time.
    events: Vec<CorpusEvent>,
    by_user: BTreeMap<u32, u32>,
}

impl UserFolds {
    fn split(&self, fold: u32) -> TrainTestEvents {
        self.events.iter().cloned().partition(|event| self.by_user[&event.user] != fold)
    }
}

/// Joins the training and test events and assigns the users to five folds. Validation uses only the training set and a
/// different assignment.
fn assign_folds(args: &QualityArgs, (mut events, later): TrainTestEvents) -> UserFolds {
    events.extend(later);
    events.sort_by_key(|event| (event.user, event.time_ms));
    // A check-in that appears in both the training and the test set is a single event.
    events.dedup();
    let mut users: Vec<u32> = datasets::histories(&events).map(|history| history[0].user).collect();
    users.sort_by_cached_key(|user| seeded_random("folds", (user, args.validation)));
    UserFolds { events, by_user: users.into_iter().zip((0..5).cycle()).collect() }
}

fn measure(args: &QualityArgs, report: &mut QualityReport, folds: &UserFolds, metadata: &CorpusMetadata) -> Result<()> {
    let mut scores_by_history_length = KNOWN_ITEM_COUNTS.map(|_| ScoresByUser::new());
    let mut popularity = ScoresByUser::new();
    let mut scores_by_question_set = <[ScoresByUser; 2]>::default();
    for fold in 0..args.folds {
        let (train, held_out) = folds.split(fold);
        let mut cluster = start_and_train_hybrid(args, &train, metadata, "")?;
        let held_out = datasets::without_repeats(held_out);
        // Fetch these lists before the held-out users' events can affect them.
        let popular = cluster.fetch_list("popular", MAX_LIST_LENGTH)?;
        let questions = [cluster.fetch_list("onboarding", QUESTIONS)?, cluster.fetch_list("popular", QUESTIONS)?];
        let (first, later) = datasets::split_histories(&held_out, |history| history.len().min(MAX_KNOWN_ITEMS), false);
        let excluded = datasets::items_by_user(&first);
        let truth = datasets::items_by_user(&later);
        popularity.extend(score_ranking(&popular, &excluded, &truth, K));
        let mut imported_length = 0;
        for (history_length, scores) in KNOWN_ITEM_COUNTS.into_iter().zip(&mut scores_by_history_length) {
            let events = datasets::histories(&first)
                .flat_map(|history| history.iter().take(history_length).skip(imported_length));
            cluster.import_events(&events.cloned().collect::<Vec<_>>())?;
            imported_length = history_length;
            let lists = recommend_for_users(&cluster, &truth, |user| request_excluding(&excluded[&user]))?;
            scores.extend(score(&lists, &truth, K));
            if fold == 0 && history_length == ABLATED_KNOWN_ITEMS {
                ablation::measure(args, &format!("new-users, {}", report.dataset), &mut cluster, |cluster, _| {
                    let lists = recommend_for_users(cluster, &truth, |user| request_excluding(&excluded[&user]))?;
                    Ok(score(&lists, &truth, K))
                })?;
            }
        }
        onboard(&cluster, &held_out, &questions, &mut scores_by_question_set)?;
    }
    report.print_title("New users", popularity.len());
    for (history_length, scores) in KNOWN_ITEM_COUNTS.iter().zip(&scores_by_history_length) {
        report.compare(
            NDCG_10,
            (&format!("{history_length} known"), scores),
            ("popularity", &popularity),
            QualityRequirement::NotLose,
        );
    }
    let [onboarding, popular] = &scores_by_question_set;
    report.print_title("Five questions", onboarding.len());
    report.compare(NDCG_10, ("onboarding", onboarding), ("five popular", popular), QualityRequirement::Win);
    Ok(())
}

/// Simulates onboarding, in which users like the offered items that are in their real history. The items of both
/// question sets are excluded from the ground truth and from all lists.
fn onboard(
    cluster: &CorpusCluster,
    held_out: &[CorpusEvent],
    questions: &[Vec<u32>; 2],
    scores: &mut [ScoresByUser; 2],
) -> Result<()> {
    let offered_items: BTreeSet<u32> = questions.iter().flatten().copied().collect();
    let rest: Vec<CorpusEvent> =
        held_out.iter().filter(|event| !offered_items.contains(&event.item)).cloned().collect();
    let truth = datasets::items_by_user(&rest);
    for ((questions, scores), alias_offset) in questions.iter().zip(scores).zip(ALIAS_OFFSETS) {
        ensure!(questions.len() == QUESTIONS, "{} questions instead of {QUESTIONS}", questions.len());
        let likes = held_out.iter().filter(|event| questions.contains(&event.item));
        let likes: Vec<_> =
            likes.map(|event| CorpusEvent { user: event.user + alias_offset, ..event.clone() }).collect();
        cluster.import_events(&likes)?;
        let requests: Vec<_> =
            truth.keys().map(|user| (user + alias_offset, request_excluding(&offered_items))).collect();
        let lists = truth.keys().copied().zip(cluster.recommend_all(&requests)?).collect();
        scores.extend(score(&lists, &truth, K));
    }
    Ok(())
}

fn request_excluding(items: &BTreeSet<u32>) -> Value {
    json!({ "n": K, "exclude_ids": items.iter().map(u32::to_string).collect::<Vec<_>>() })
}
