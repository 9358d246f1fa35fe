//! Measures how many held-out likes came from lists, and compares the new model with a baseline on those lists.
//!
//! Both order the items that a user was shown, so neither gains from predicting what was shown.
use super::live_comparison::{ItemHash, anonymous_history, item_hash, reduce_sums, sample_by_goal};
use super::{evaluation::EvaluationInput, item_numbering::ItemNumbering, session::TrainingSession};
use crate::{
    LiveComparison, TrainError, UserInput, VIRTUAL_WORKERS, algorithm::EvaluationRanker, message::PartialSums,
    user_side::UserSide,
};
use docent_model::{AdjacencyMatrix, arithmetic::power, reduction_tree};
use docent_types::clicked_lists::ListedItem;
use docent_types::quality::exposure::{ExposureComparison, RANDOM_AUC};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

/// The number of users per virtual worker, 4,096 in total.
const MAX_SAMPLED_USERS: usize = 64;
/// A user's older lists are left out once the newer ones have this many items.
const MAX_ITEMS_PER_USER: usize = 100;
/// Clips the inverse propensity of a position, to bound the variance.
const MAX_INVERSE_PROPENSITY: f64 = 10.0;

/// The sums of one virtual worker.
#[derive(Default)]
struct ExposureSums {
    users: f64,
    listed_shares: f64,
    recommended_shares: f64,
    against_baseline: [f64; LiveComparison::SUM_COUNT],
    against_random: [f64; LiveComparison::SUM_COUNT],
}

impl ExposureSums {
    fn to_vec(&self) -> Vec<f64> {
        let shares = [self.users, self.listed_shares, self.recommended_shares];
        shares.into_iter().chain(self.against_baseline).chain(self.against_random).collect()
    }
}

/// Aggregates the sums of all workers. Returns `None` if some are missing.
pub(crate) fn reduce_exposure_sums(partial_sums: PartialSums) -> Option<ExposureComparison> {
    let sums: Vec<f64> = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, partial_sums).ok()?;
    let (&[users, listed_shares, recommended_shares], paired) = sums.split_first_chunk::<3>()?;
    let against_baseline = LiveComparison::new(0, *paired.first_chunk()?);
    let against_random = LiveComparison::new(0, *paired.last_chunk()?);
    Some(ExposureComparison {
        listed_share: listed_shares / users.max(1.0),
        recommended_share: recommended_shares / users.max(1.0),
        users: against_baseline.users,
        auc: against_baseline.candidate_ndcg,
        auc_standard_error: against_random.standard_error,
        baseline_auc: against_baseline.baseline_ndcg,
        standard_error: against_baseline.standard_error,
    })
}

/// A user with lists whose clicks are among the compared likes.
struct ShownUser {
    row: usize,
    lists: Vec<Vec<ListedItem>>,
}

/// One worker's share of the comparisons.
pub(super) struct ExposureEvaluator<'a> {
    pub(super) session: &'a TrainingSession,
    pub(super) numbering: &'a ItemNumbering,
    pub(super) evaluation: Arc<EvaluationInput>,
    /// Users are assumed to look at position p in proportion to `p^-position_bias`.
    pub(super) position_bias: f64,
}

impl ExposureEvaluator<'_> {
    /// Returns the partial sums of the comparison with `live_version`, or with popularity if that is `None`. Returns no
    /// sums if the live version cannot be queried.
    pub(super) async fn compare(
        &self,
        ranker: Arc<dyn EvaluationRanker>,
        live_version: Option<u64>,
    ) -> Result<PartialSums, TrainError> {
        let session = self.session;
        let loaded = session.users_before_item_selection()?;
        let mut item_numbers = HashMap::new();
        let mut all_sums = BTreeMap::new();
        for (virtual_worker, rows) in loaded.side.virtual_workers.clone() {
            if session.stop.load(Ordering::Relaxed) {
                return Err(TrainError::Cancelled);
            }
            let input = session.user_input()?;
            let worker_users = loaded.clone();
            let goal_weights = ranker.goal_weights();
            let work = move || {
                let side = &worker_users.side;
                let likes = if live_version.is_some() { &side.held_out_since_live } else { &side.held_out };
                read_sample(&*input, side, likes, &goal_weights, virtual_worker, rows)
            };
            let (mut sums, users) = session.compute(work).await??;
            if !users.is_empty() && item_numbers.is_empty() {
                let hashes = session.fetch_comparable_items(self.numbering).await?.by_number;
                item_numbers =
                    session.compute(move || hashes.into_iter().zip(0u32..).collect::<HashMap<_, _>>()).await?;
            }

            let orders = self.candidate_orders(ranker.clone(), &users, &item_numbers).await?;
            for (user, candidate) in users.iter().zip(orders) {
                if candidate.len() < 2 {
                    continue;
                }
                let baseline = match live_version {
                    Some(version) => self.live_order(version, &loaded.side, user.row, candidate.clone()).await,
                    None => Some(self.popularity_order(candidate.clone(), &item_numbers)),
                };
                let Some(baseline) = baseline else { return Ok(Vec::new()) };
                if let Some([auc, baseline_auc]) = paired_auc(&user.lists, &candidate, &baseline, self.position_bias) {
                    LiveComparison::add_user(&mut sums.against_baseline, auc, baseline_auc);
                    LiveComparison::add_user(&mut sums.against_random, auc, RANDOM_AUC);
                }
            }
            all_sums.insert(virtual_worker, sums.to_vec());
        }
        Ok(reduce_sums(all_sums))
    }

    /// Returns those of each user's shown items that the new model ranks, best first.
    async fn candidate_orders(
        &self,
        ranker: Arc<dyn EvaluationRanker>,
        users: &[ShownUser],
        item_numbers: &HashMap<ItemHash, u32>,
    ) -> Result<Vec<Vec<Arc<str>>>, TrainError> {
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let mut ids = BTreeMap::new();
        let mut shown = Vec::with_capacity(users.len());
        for user in users {
            let trained = self.evaluation.trained_items(user.row);
            let mut numbers = BTreeSet::new();
            for item in user.lists.iter().flatten() {
                if let Some(&number) = item_numbers.get(&item_hash(&item.item_id))
                    && trained.binary_search(&number).is_err()
                {
                    ids.insert(number, item.item_id.clone());
                    numbers.insert(number);
                }
            }
            shown.push(Vec::from_iter(numbers));
        }
        let rows = users.iter().map(|user| user.row).collect();
        let orders = ranker.order(self.session, self.evaluation.clone(), rows, shown).await?;
        Ok(orders.iter().map(|order| order.iter().filter_map(|number| ids.get(number).cloned()).collect()).collect())
    }

    fn popularity_order(&self, mut items: Vec<Arc<str>>, item_numbers: &HashMap<ItemHash, u32>) -> Vec<Arc<str>> {
        items.sort_by_cached_key(|id| {
            let number = item_numbers[&item_hash(id)];
            (Reverse(self.evaluation.positives[number as usize]), number)
        });
        items
    }

    async fn live_order(
        &self,
        version: u64,
        side: &UserSide,
        row: usize,
        items: Vec<Arc<str>>,
    ) -> Option<Vec<Arc<str>>> {
        let limit = items.len();
        let mut history = anonymous_history(side, row);
        history.candidates = Some(items);
        let job = self.session.request.key.job;
        let order = self.session.context.dependencies.live_recommender.top_items(job, version, history, limit).await;
        order.inspect_err(|error| tracing::warn!(version, %error, "the live version cannot order shown items")).ok()
    }
}

/// Samples users who have some of the `likes`. Returns the sums of their shares, and those users who have lists.
fn read_sample(
    input: &dyn UserInput,
    side: &UserSide,
    likes: &AdjacencyMatrix,
    goal_weights: &[f32],
    virtual_worker: u16,
    rows: Range<usize>,
) -> Result<(ExposureSums, Vec<ShownUser>), TrainError> {
    let mut sample =
        Vec::from_iter(side.sampled_user_ids.range(rows).filter(|(row, _)| !likes.row(**row).0.is_empty()));
    sample.sort_by_key(|(row, _)| side.user_hashes[**row]);
    sample.truncate(MAX_SAMPLED_USERS);

    let mut sums = ExposureSums::default();
    let mut users = Vec::new();
    for (&row, id) in sample {
        let sampled = sample_by_goal(side, row, likes.row(row).0, goal_weights);
        if sampled.is_empty() {
            continue;
        }
        let exposure = input.exposure(virtual_worker, id)?;
        let liked: BTreeSet<&str> = sampled.iter().map(|item| &*side.referenced_items[*item as usize].1).collect();
        let mut listed = BTreeSet::new();
        let mut recommended = BTreeSet::new();
        for like in exposure.likes.iter().filter(|like| liked.contains(&*like.item_id)) {
            listed.insert(&like.item_id);
            if like.is_recommended {
                recommended.insert(&like.item_id);
            }
        }
        sums.users += 1.0;
        sums.listed_shares += listed.len() as f64 / liked.len() as f64;
        sums.recommended_shares += recommended.len() as f64 / liked.len() as f64;

        let mut lists = Vec::new();
        let mut item_count = 0;
        for mut list in exposure.lists {
            list.items.retain(|item| !item.is_clicked || liked.contains(&*item.item_id));
            if item_count < MAX_ITEMS_PER_USER && list.items.iter().any(|item| item.is_clicked) {
                item_count += list.items.len();
                lists.push(list.items);
            }
        }
        if !lists.is_empty() && side.is_evaluated(row) {
            users.push(ShownUser { row, lists });
        }
    }
    Ok((sums, users))
}

/// An item of a list that both models have ranked.
struct RankedItem {
    ranks: [usize; 2],
    inverse_propensity: f64,
    is_clicked: bool,
}

/// Returns, for two orders, the mean share of its list that a clicked item precedes. Only items that are in both
/// orders count, and the result is `None` if that leaves nothing to compare.
///
/// Each click is weighted by the inverse propensity of its position (Joachims, Swaminathan and Schnabel, 2017). If
/// clicks depend on nothing but the position, every order gets [`RANDOM_AUC`], including the one that was shown.
fn paired_auc(
    lists: &[Vec<ListedItem>],
    first: &[Arc<str>],
    second: &[Arc<str>],
    position_bias: f64,
) -> Option<[f64; 2]> {
    let mut gains = [0.0f64; 2];
    let mut click_count = 0u32;
    for list in lists {
        let mut items = Vec::new();
        for item in list {
            if let [Some(first), Some(second)] =
                [first, second].map(|order| order.iter().position(|id| *id == item.item_id))
            {
                let inverse_propensity = power(f64::from(item.position), position_bias).min(MAX_INVERSE_PROPENSITY);
                items.push(RankedItem { ranks: [first, second], inverse_propensity, is_clicked: item.is_clicked });
            }
        }
        if items.len() < 2 {
            continue;
        }
        let mean_propensity = items.iter().map(|item| 1.0 / item.inverse_propensity).sum::<f64>() / items.len() as f64;
        for click in items.iter().filter(|item| item.is_clicked) {
            click_count += 1;
            for (model, gain) in gains.iter_mut().enumerate() {
                let below = items.iter().filter(|other| other.ranks[model] > click.ranks[model]).count();
                let share = below as f64 / (items.len() - 1) as f64;
                *gain += mean_propensity * click.inverse_propensity * (share - RANDOM_AUC);
            }
        }
    }
    (click_count > 0).then(|| gains.map(|gain| RANDOM_AUC + gain / f64::from(click_count)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_that_was_shown_gains_nothing_from_position_bias() {
        let shown = ["a", "b"].map(Arc::<str>::from);
        let reversed = ["b", "a"].map(Arc::<str>::from);
        let lists = [1, 1, 2].map(|clicked: u32| {
            let items = shown.iter().cloned().zip(1u32..);
            Vec::from_iter(items.map(|(item_id, position)| ListedItem {
                item_id,
                position,
                is_clicked: position == clicked,
            }))
        });
        let corrected = paired_auc(&lists, &shown, &reversed, 1.0).unwrap();
        assert!(corrected.iter().all(|auc| (auc - RANDOM_AUC).abs() < 1e-4), "{corrected:?}");
        assert!(paired_auc(&lists, &shown, &reversed, 0.0).unwrap()[0] > 0.66);
        assert_eq!(paired_auc(&lists, &shown, &reversed[..1], 1.0), None);
    }
}
