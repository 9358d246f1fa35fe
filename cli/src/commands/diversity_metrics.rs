//! Intra-list distance and unexpectedness of the live version's lists, for `docent evaluate`.
//!
//! The distance of two items is 1 less the cosine of the sets of users who like them, so no model judges itself. Exports
//! give users in the order of their hash slots: the beginning of each is the same random sample.

use super::export::next_page;
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use crate::schema;
use docent_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const INTRA_LIST_DISTANCE: &str = "intra_list_distance";
pub(super) const UNEXPECTEDNESS: &str = "unexpectedness";
/// The sample ends with the page that reaches either limit.
const MAX_SAMPLED_USERS: usize = 50_000;
const MAX_SAMPLED_EVENTS: usize = 500_000;

/// Adds both figures at each cut-off to the model's metrics.
pub(super) async fn add_to_model(cluster: &ClusterClient, model: &mut v1::Model, cutoffs: &[u16]) -> Result<()> {
    if model.state != "live" {
        return Err(CliError::failed("the version is not live"));
    }
    let n = cutoffs.last().copied().map_or(0, u32::from);
    let call = |mut client: GrpcClient| async move {
        client.export_recommendations(v1::ExportRecommendationsRequest { n }).await
    };
    let page =
        next_page(&mut cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?).await?;
    let page = page.filter(|page| page.version == model.version);
    let lists = page.ok_or_else(|| CliError::failed("the version gave no personal lists"))?.users;
    let likes = sample_likes(cluster).await?;
    let audiences = ItemAudiences::new(&likes);
    for k in cutoffs {
        let measure = |list: &v1::UserRecommendations| {
            audiences
                .evaluate_list(&list.item_ids[..list.item_ids.len().min(usize::from(*k))], likes.get(&list.user_id)?)
        };
        let figures: Vec<[f64; 2]> = lists.iter().filter_map(measure).collect();
        if figures.is_empty() {
            return Err(CliError::failed("no sampled user has both likes and a list"));
        }
        for (at, name) in [INTRA_LIST_DISTANCE, UNEXPECTEDNESS].into_iter().enumerate() {
            let mean = figures.iter().map(|both| both[at]).sum::<f64>() / figures.len() as f64;
            model.metrics.insert(format!("{name}@{k}"), mean);
        }
    }
    Ok(())
}

/// Liked items by user, for a sample of the users who allow training.
async fn sample_likes(cluster: &ClusterClient) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let schema = schema::fetch(cluster).await.and_then(|form| form.into_schema()).map_err(client::to_cli_error)?;
    let call = |mut client: GrpcClient| async move { client.export_users(v1::ExportRequest::default()).await };
    let mut users = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    let mut likes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    while likes.len() < MAX_SAMPLED_USERS
        && let Some(page) = next_page(&mut users).await?
    {
        let willing = page.users.into_iter().filter(|user| user.consent.is_some_and(|consent| consent.train));
        likes.extend(willing.map(|user| (user.user_id, BTreeSet::new())));
    }
    drop(users);
    let call = |mut client: GrpcClient| async move { client.export_events(v1::ExportEventsRequest::default()).await };
    let (mut events, mut read) =
        (cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?, 0);
    while read < MAX_SAMPLED_EVENTS
        && let Some(page) = next_page(&mut events).await?
    {
        read += page.events.len();
        for event in page.events.into_iter().filter(|event| schema.signal(&event.r#type, event.value) > 0.0) {
            if let Some(items) = likes.get_mut(&event.user_id) {
                items.insert(event.item_id);
            }
        }
    }
    Ok(likes)
}

/// The users who like each item, by number.
struct ItemAudiences<'a> {
    users_by_item: BTreeMap<&'a String, Vec<usize>>,
    user_count: usize,
}

impl<'a> ItemAudiences<'a> {
    fn new(likes: &'a BTreeMap<String, BTreeSet<String>>) -> ItemAudiences<'a> {
        let mut of: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (user, items) in likes.values().enumerate() {
            items.iter().for_each(|item| of.entry(item).or_default().push(user));
        }
        ItemAudiences { users_by_item: of, user_count: likes.len() }
    }

    /// The entries of an item's unit vector.
    fn unit_vector(&self, item: &String) -> impl Iterator<Item = (usize, f64)> {
        let users = self.users_by_item.get(item).map_or(&[][..], Vec::as_slice);
        let value = (users.len() as f64).sqrt().recip();
        users.iter().map(move |user| (*user, value))
    }

    /// Intra-list distance and unexpectedness; `None` without a pair for each.
    fn evaluate_list(&self, list: &[String], history: &BTreeSet<String>) -> Option<[f64; 2]> {
        let (mut above, mut liked) = (vec![0.0; self.user_count], vec![0.0; self.user_count]);
        history.iter().flat_map(|item| self.unit_vector(item)).for_each(|(user, value)| liked[user] += value);
        let (mut within, mut across) = (0.0, 0.0);
        for (user, value) in list.iter().flat_map(|item| self.unit_vector(item)) {
            within += value * above[user];
            across += value * liked[user];
            above[user] += value;
        }
        let (n, likes) = (list.len() as f64, history.len() as f64);
        (n > 1.0 && likes > 0.0).then(|| [1.0 - within / (n * (n - 1.0) / 2.0), 1.0 - across / (n * likes)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_figures_equal_a_calculation_by_hand() {
        let user = |items: &str| (items.to_owned(), items.chars().map(String::from).collect());
        let likes: BTreeMap<String, BTreeSet<String>> = ["h", "ha", "ab", "b"].map(user).into();
        // Cosines: a and b 1/2, a and h 1/2, all others 0.
        let figures = ItemAudiences::new(&likes).evaluate_list(&["a", "b"].map(String::from), &likes["h"]).unwrap();
        assert!((figures[0] - 0.5).abs() < 1e-9 && (figures[1] - 0.75).abs() < 1e-9, "{figures:?}");
    }
}
