//! Intra-list distance and unexpectedness of the live version's lists, for `docent evaluate`.
//!
//! The distance of two items is 1 less the cosine of the sets of users who like them, so no model judges itself. Exports
//! give users in the order of their hash slots: the beginning of each is the same random sample.

use super::export::next_page;
use crate::client::{self, Client, Cluster, Repeat};
use crate::failure::{Failure, Result};
use crate::schema;
use docent_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const DISTANCE: &str = "intra_list_distance";
pub(super) const UNEXPECTEDNESS: &str = "unexpectedness";
/// The sample ends with the page that reaches either limit.
const USERS_MAX: usize = 50_000;
const EVENTS_MAX: usize = 500_000;

/// Adds both figures at each cut-off to the model's metrics.
pub(super) async fn add(cluster: &Cluster, model: &mut v1::Model, cutoffs: &[u16]) -> Result<()> {
    if model.state != "live" {
        return Err(Failure::failed("the version is not live"));
    }
    let n = cutoffs.last().copied().map_or(0, u32::from);
    let call =
        |mut client: Client| async move { client.export_recommendations(v1::ExportRecommendationsRequest { n }).await };
    let page = next_page(&mut cluster.call(Repeat::Safe, call).await.map_err(client::failure)?).await?;
    let page = page.filter(|page| page.version == model.version);
    let lists = page.ok_or_else(|| Failure::failed("the version gave no personal lists"))?.users;
    let likes = likes(cluster).await?;
    let audiences = Audiences::new(&likes);
    for k in cutoffs {
        let measure = |list: &v1::UserRecommendations| {
            audiences.measure(&list.item_ids[..list.item_ids.len().min(usize::from(*k))], likes.get(&list.user_id)?)
        };
        let figures: Vec<[f64; 2]> = lists.iter().filter_map(measure).collect();
        if figures.is_empty() {
            return Err(Failure::failed("no sampled user has both likes and a list"));
        }
        for (at, name) in [DISTANCE, UNEXPECTEDNESS].into_iter().enumerate() {
            let mean = figures.iter().map(|both| both[at]).sum::<f64>() / figures.len() as f64;
            model.metrics.insert(format!("{name}@{k}"), mean);
        }
    }
    Ok(())
}

/// Liked items by user, for a sample of the users who allow training.
async fn likes(cluster: &Cluster) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let schema = schema::fetch(cluster).await.and_then(|form| form.schema()).map_err(client::failure)?;
    let call = |mut client: Client| async move { client.export_users(v1::ExportRequest::default()).await };
    let mut users = cluster.call(Repeat::Safe, call).await.map_err(client::failure)?;
    let mut likes: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    while likes.len() < USERS_MAX
        && let Some(page) = next_page(&mut users).await?
    {
        let willing = page.users.into_iter().filter(|user| user.consent.is_some_and(|consent| consent.train));
        likes.extend(willing.map(|user| (user.user_id, BTreeSet::new())));
    }
    drop(users);
    let call = |mut client: Client| async move { client.export_events(v1::ExportEventsRequest::default()).await };
    let (mut events, mut read) = (cluster.call(Repeat::Safe, call).await.map_err(client::failure)?, 0);
    while read < EVENTS_MAX
        && let Some(page) = next_page(&mut events).await?
    {
        read += page.events.len();
        for event in page.events.into_iter().filter(|event| schema.word(&event.r#type, event.value) > 0.0) {
            if let Some(items) = likes.get_mut(&event.user_id) {
                items.insert(event.item_id);
            }
        }
    }
    Ok(likes)
}

/// The users who like each item, by number.
struct Audiences<'a> {
    of: BTreeMap<&'a String, Vec<usize>>,
    users: usize,
}

impl<'a> Audiences<'a> {
    fn new(likes: &'a BTreeMap<String, BTreeSet<String>>) -> Audiences<'a> {
        let mut of: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (user, items) in likes.values().enumerate() {
            items.iter().for_each(|item| of.entry(item).or_default().push(user));
        }
        Audiences { of, users: likes.len() }
    }

    /// The entries of an item's unit vector.
    fn vector(&self, item: &String) -> impl Iterator<Item = (usize, f64)> {
        let users = self.of.get(item).map_or(&[][..], Vec::as_slice);
        let value = (users.len() as f64).sqrt().recip();
        users.iter().map(move |user| (*user, value))
    }

    /// Intra-list distance and unexpectedness; `None` without a pair for each.
    fn measure(&self, list: &[String], history: &BTreeSet<String>) -> Option<[f64; 2]> {
        let (mut above, mut liked) = (vec![0.0; self.users], vec![0.0; self.users]);
        history.iter().flat_map(|item| self.vector(item)).for_each(|(user, value)| liked[user] += value);
        let (mut within, mut across) = (0.0, 0.0);
        for (user, value) in list.iter().flat_map(|item| self.vector(item)) {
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
        let figures = Audiences::new(&likes).measure(&["a", "b"].map(String::from), &likes["h"]).unwrap();
        assert!((figures[0] - 0.5).abs() < 1e-9 && (figures[1] - 0.75).abs() < 1e-9, "{figures:?}");
    }
}
