//! Intra-list distance and unexpectedness of the live version's lists, for `docent evaluate`.
//!
//! The distance between two items is 1 minus the cosine similarity of the sets of users who like them. It does not
//! depend on the model's embeddings, so a model cannot favor itself. Exports list users in the order of their hash
//! slots, so the first pages of each export are the same random sample of users.

use crate::error::{CliError, Result};
use crate::page_stream::next_page;
use docent_backup::schema;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const INTRA_LIST_DISTANCE: &str = "intra_list_distance";
pub(super) const UNEXPECTEDNESS: &str = "unexpectedness";
/// The sample ends with the page that reaches either limit.
const MAX_SAMPLED_USERS: usize = 50_000;
const MAX_SAMPLED_EVENTS: usize = 500_000;

/// Adds both metrics, averaged over the sampled users, to `model` for each cutoff. `cutoffs` must be ascending.
pub(super) async fn add_to_model(cluster: &ClusterClient, model: &mut v1::Model, cutoffs: &[u16]) -> Result<()> {
    if model.state != "live" {
        return Err(CliError::failed("the version is not live"));
    }
    let largest_cutoff = cutoffs.last().copied().map_or(0, u32::from);
    let request = v1::ExportRecommendationsRequest { n: largest_cutoff, ..v1::ExportRecommendationsRequest::default() };
    let mut pages = cluster.call_idempotent(GrpcClient::export_recommendations, request).await?;
    let lists = match next_page(&mut pages).await? {
        Some(page) if page.version == model.version => page.users,
        _ => return Err(CliError::failed("the version returned no personalized recommendations")),
    };
    drop(pages);

    let likes = sample_likes(cluster).await?;
    let audiences = ItemAudiences::new(&likes);
    for cutoff in cutoffs {
        let mut results = Vec::new();
        for list in &lists {
            let Some(history) = likes.get(&list.user_id) else { continue };
            let top_items = &list.item_ids[..list.item_ids.len().min(usize::from(*cutoff))];
            results.extend(audiences.evaluate_list(top_items, history));
        }
        if results.is_empty() {
            return Err(CliError::failed("no sampled user has both likes and recommendations"));
        }

        let list_count = results.len() as f64;
        let distance_sum: f64 = results.iter().map(|list| list.intra_list_distance).sum();
        let unexpectedness_sum: f64 = results.iter().map(|list| list.unexpectedness).sum();
        model.metrics.insert(format!("{INTRA_LIST_DISTANCE}@{cutoff}"), distance_sum / list_count);
        model.metrics.insert(format!("{UNEXPECTEDNESS}@{cutoff}"), unexpectedness_sum / list_count);
    }
    Ok(())
}

/// Returns the liked items of each user in a sample of the users who consent to training.
async fn sample_likes(cluster: &ClusterClient) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let schema = schema::fetch(cluster).await?.into_schema()?;
    let mut users = cluster.call_idempotent(GrpcClient::export_users, v1::ExportRequest::default()).await?;
    let mut likes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    while likes.len() < MAX_SAMPLED_USERS
        && let Some(page) = next_page(&mut users).await?
    {
        let consenting = page.users.into_iter().filter(|user| user.consent.is_some_and(|consent| consent.train));
        likes.extend(consenting.map(|user| (user.user_id, BTreeSet::new())));
    }
    drop(users);

    let mut events = cluster.call_idempotent(GrpcClient::export_events, v1::ExportEventsRequest::default()).await?;
    let mut event_count = 0;
    while event_count < MAX_SAMPLED_EVENTS
        && let Some(page) = next_page(&mut events).await?
    {
        event_count += page.events.len();
        for event in page.events.into_iter().filter(|event| schema.signal(&event.r#type, event.value) > 0.0) {
            if let Some(items) = likes.get_mut(&event.user_id) {
                items.insert(event.item_id);
            }
        }
    }
    Ok(likes)
}

/// The metrics of one user's list, each between 0 and 1.
#[derive(Debug)]
pub struct ListDiversity {
    /// The mean distance between two items of the list.
    pub intra_list_distance: f64,
    /// The mean distance between an item of the list and an item that the user likes.
    pub unexpectedness: f64,
}

/// For each item, the indexes of the sampled users who like it.
pub struct ItemAudiences<'a> {
    users_by_item: BTreeMap<&'a String, Vec<usize>>,
    user_count: usize,
}

impl<'a> ItemAudiences<'a> {
    pub fn new(likes: &'a BTreeMap<String, BTreeSet<String>>) -> ItemAudiences<'a> {
        let mut users_by_item: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (user, items) in likes.values().enumerate() {
            for item in items {
                users_by_item.entry(item).or_default().push(user);
            }
        }
        ItemAudiences { users_by_item, user_count: likes.len() }
    }

    /// Returns the non-zero entries of an item's normalized audience vector, as pairs of user index and value.
    fn unit_vector(&self, item: &String) -> impl Iterator<Item = (usize, f64)> {
        let users = self.users_by_item.get(item).map_or(&[][..], Vec::as_slice);
        let value = (users.len() as f64).sqrt().recip();
        users.iter().map(move |user| (*user, value))
    }

    /// Measures one list. Returns `None` if it has fewer than two items or the user likes nothing.
    pub fn evaluate_list(&self, list: &[String], history: &BTreeSet<String>) -> Option<ListDiversity> {
        if list.len() < 2 || history.is_empty() {
            return None;
        }
        let mut history_sum = vec![0.0; self.user_count];
        for (user, value) in history.iter().flat_map(|item| self.unit_vector(item)) {
            history_sum[user] += value;
        }

        // The dot product with a sum of unit vectors is the sum of the cosines, so no pair is visited on its own.
        let mut earlier_items_sum = vec![0.0; self.user_count];
        let mut similarity_within_list = 0.0;
        let mut similarity_to_history = 0.0;
        for (user, value) in list.iter().flat_map(|item| self.unit_vector(item)) {
            similarity_within_list += value * earlier_items_sum[user];
            similarity_to_history += value * history_sum[user];
            earlier_items_sum[user] += value;
        }

        let item_count = list.len() as f64;
        Some(ListDiversity {
            intra_list_distance: 1.0 - similarity_within_list / (item_count * (item_count - 1.0) / 2.0),
            unexpectedness: 1.0 - similarity_to_history / (item_count * history.len() as f64),
        })
    }
}
