//! Collects the samples of items, likes and visits from which a job derives the parameters of similar items.

use super::CompositeWorker;
use crate::channels::graph::GraphChannel;
use crate::channels::{Channel, EventTypeTable};
use crate::composite::similarity::fitted::{FIELD_PREFIX, SIMILARITY_SECTION, SimilarityParameters};
use crate::composite::similarity::time_on_offer::{CatalogTurnover, TimedLikes};
use crate::composite::similarity::{CatalogAtTraining, LIST_LEN, TRIAL_PAGES, USUAL_IDF, range_parameters};
use crate::composite::training::catalog_sample::{choose_compared_fields, sample_items};
use crate::composite::training::list_sample::WantedItems;
use crate::composite::training::message::CompositeBlob;
use crate::composite::training::timeline::TimelineView;
use crate::part::{ChannelSections, ItemAttributeTypes, decode_exact};
use crate::ranker::ModelRanker;
use bytes::Bytes;
use docent_placement::hash::fingerprint;
use docent_train::timeline::UserTimeline;
use docent_train::{TrainError, wire};
use docent_types::item::Item;
use docent_types::upgrade::Feature;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// The number of visits that each virtual worker contributes, 2,048 in total.
const VISITS_PER_VIRTUAL_WORKER: usize = 32;
/// The number of users with held-out events among whom it looks for them.
const MAX_USERS_PER_VIRTUAL_WORKER: usize = 256;
/// The number of likes that each virtual worker contributes to [`CatalogTurnover`], about 130,000 in total.
const TIMED_LIKES_PER_VIRTUAL_WORKER: usize = 2_048;
/// The number of a user's newest likes among them.
const MAX_TIMED_LIKES_PER_USER: usize = 64;

/// A part of one visit, without its user.
#[derive(Serialize, Deserialize)]
pub(super) struct ComparedItems {
    pub(super) viewed: Arc<str>,
    /// The held-out items that were viewed shortly before or after it. The time is the visit's start, so that its own
    /// views make no best sellers.
    pub(super) others: WantedItems,
}

impl CompositeWorker {
    /// Returns false for a model that uses only ids.
    pub(super) fn can_fit_similarity(&self) -> bool {
        self.options.is_some()
    }

    /// Builds [`CompositeBlob::CatalogSample`], and keeps it because every owner asks for it.
    pub(super) async fn sample_catalog(&self, virtual_worker: u16) -> Result<Bytes, TrainError> {
        let blob = CompositeBlob::CatalogSample(virtual_worker);
        let is_built = self.results.lock().blobs.contains_key(&blob);
        if !is_built {
            let input = self.session.item_input()?;
            let work = move || sample_items(&*input, virtual_worker).map(|items| wire::encode(&items));
            self.serve(blob, self.session.compute(work).await??);
        }
        self.load_blob(blob).await
    }

    /// Returns the same sample on every worker. It is empty if the job infers nothing from one.
    pub(super) async fn pull_catalog_sample(&self) -> Result<Vec<Item>, TrainError> {
        let request = &self.session.request;
        if !self.can_fit_similarity() || request.is_incremental() {
            return Ok(Vec::new());
        }
        let samples: Vec<Vec<Item>> = self.gather(&request.assignment.items, CompositeBlob::CatalogSample).await?;
        Ok(samples.into_iter().flatten().collect())
    }

    /// Returns held-out visits of the users who speak for the site, so that invented visitors decide no weight.
    pub(super) async fn pull_compared_items(&self) -> Result<Vec<ComparedItems>, TrainError> {
        let are_users_named = self.pull_recent_likes().await?.are_users_named;
        let blob: fn(u16) -> CompositeBlob =
            if are_users_named { CompositeBlob::ComparedByNamedUsers } else { CompositeBlob::ComparedItems };
        let samples: Vec<Vec<ComparedItems>> = self.gather(&self.session.request.assignment.users, blob).await?;
        Ok(samples.into_iter().flatten().collect())
    }

    /// Builds [`CompositeBlob::ComparedItems`]. A user contributes one visit, however many events they send.
    pub(super) async fn sample_compared_items(
        &self,
        virtual_worker: u16,
        only_named: bool,
    ) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        let event_types = EventTypeTable::new(&self.session.item_input()?.schema());
        let work = move || {
            let side = &users.side;
            let owned = side.virtual_workers.iter().find(|(owned, _)| *owned == virtual_worker);
            let rows = owned.map_or(0..0, |(_, rows)| rows.clone());
            let held_out_rows = rows.filter(|row| side.timelines.users.has_held_out_events(*row));
            let timelines = held_out_rows.map(|row| (row, side.timelines.users.decode(row)));
            let trusted = timelines.filter(|(_, user)| speaks_for_site(user, only_named));
            let visits = trusted.take(MAX_USERS_PER_VIRTUAL_WORKER).filter_map(|(row, timeline)| {
                choose_compared_items(TimelineView::from_decoded(side, &timeline), &event_types, side.user_hashes[row])
            });
            wire::encode(&Vec::from_iter(visits.take(VISITS_PER_VIRTUAL_WORKER)))
        };
        self.session.compute(work).await
    }

    /// Builds [`CompositeBlob::TimedLikes`]. It includes the held-out likes, so that the evaluated version gets the
    /// same discount as the published one.
    pub(super) async fn sample_timed_likes(
        &self,
        virtual_worker: u16,
        only_named: bool,
    ) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        let work = move || {
            let side = &users.side;
            let owned = side.virtual_workers.iter().find(|(owned, _)| *owned == virtual_worker);
            let rows = owned.map_or(0..0, |(_, rows)| rows.clone());
            let mut sample: Vec<TimedLikes> = Vec::new();
            let mut like_count = 0;
            for timeline in side.timelines.users.range(rows).filter(|user| speaks_for_site(user, only_named)) {
                let user = TimelineView::from_decoded(side, &timeline);
                let likes =
                    timeline.all_positives().map(|like| (fingerprint(user.item_id(like.item)), like.last_ts_ms));
                let mut likes: TimedLikes = likes.collect();
                likes.sort_unstable_by_key(|(item, time_ms)| (*time_ms, *item));
                likes.drain(..likes.len().saturating_sub(MAX_TIMED_LIKES_PER_USER));
                if likes.len() > 1 {
                    like_count += likes.len();
                    sample.push(likes);
                }
                if like_count >= TIMED_LIKES_PER_VIRTUAL_WORKER {
                    break;
                }
            }
            wire::encode(&sample)
        };
        self.session.compute(work).await
    }

    /// Returns the parameters that need no fit to visits, and adds the metrics of the items' time on offer. There are
    /// none while an older member might serve the version, because it would rank without them.
    pub(super) async fn learn_similarity_parameters(
        &self,
        ranker: &ModelRanker,
        metrics: &mut BTreeMap<String, f64>,
    ) -> Result<SimilarityParameters, TrainError> {
        if self.session.request.cluster_format < Feature::SimilarityBeyondChance.format() {
            return Ok(SimilarityParameters::new());
        }
        let mut parameters = ranker.terms().travel_range.map(range_parameters).unwrap_or_default();
        parameters.insert(USUAL_IDF.to_owned(), 1.0);

        let are_users_named = self.pull_recent_likes().await?.are_users_named;
        let blob: fn(u16) -> CompositeBlob =
            if are_users_named { CompositeBlob::TimedLikesOfNamedUsers } else { CompositeBlob::TimedLikes };
        let samples: Vec<Vec<TimedLikes>> = self.gather(&self.session.request.assignment.users, blob).await?;
        let users: Vec<TimedLikes> = samples.into_iter().flatten().collect();
        if let Some(measured) = self.session.compute(move || CatalogTurnover::measure(&users)).await? {
            metrics.insert("similar.turnover".to_owned(), measured.turnover);
            metrics.insert("similar.chance_share".to_owned(), measured.chance_share);
            if let Some(discount) = measured.discount() {
                parameters.extend(discount.to_parameters());
            }
        }
        Ok(parameters)
    }
}

/// Returns false for a visitor who may be invented. `only_named` says that the site's backend names its users.
fn speaks_for_site(user: &UserTimeline, only_named: bool) -> bool {
    if only_named { !user.is_unnamed() } else { !user.is_unproven() }
}

/// Chooses one of a user's views that was followed by that of a held-out item in the same visit.
fn choose_compared_items(user: TimelineView<'_>, event_types: &EventTypeTable, seed: u64) -> Option<ComparedItems> {
    let mut views = user.events(seed).all;
    // An event that hides its item, such as a rating, is a decision and not a comparison.
    views.retain(|event| !event_types.of(event).is_purchase && !event_types.hides_at(event, event.timestamp_ms));
    views.sort_by_key(|event| event.timestamp_ms);
    let mut targets: HashSet<u32> = user.timeline.held_out.iter().map(|positive| positive.item).collect();
    // Clicks on Docent's own lists would only confirm them.
    for event in views.iter().filter(|event| event.details.is_recommended) {
        targets.remove(&event.item);
    }

    let mut choices = Vec::new();
    for visit in views.chunk_by(|earlier, later| !later.moment().starts_visit_after(earlier.moment())) {
        for (index, (viewed, next)) in visit.iter().zip(&visit[1..]).enumerate() {
            if viewed.timestamp_ms < next.timestamp_ms && viewed.item != next.item && targets.contains(&next.item) {
                let around = index.saturating_sub(LIST_LEN / 2)..visit.len().min(index + 1 + LIST_LEN / 2);
                choices.push((viewed.item, &visit[around], visit[0].timestamp_ms));
            }
        }
    }
    let (viewed, around, time_ms) =
        choices.into_iter().min_by_key(|(item, ..)| fingerprint(user.item_id(*item)) ^ seed)?;
    let others = around.iter().filter(|event| event.item != viewed && targets.contains(&event.item));
    let fingerprints: BTreeSet<u64> = others.map(|event| fingerprint(user.item_id(event.item))).collect();
    Some(ComparedItems { viewed: user.item_id(viewed).clone(), others: WantedItems { time_ms, fingerprints } })
}

/// Adds the `learned` parameters and what depends on the catalog to the [`SimilarityParameters`] in `sections`, if the
/// driver has sent any. The version that is evaluated also gets the fields whose weights are going to be fitted.
pub(super) fn complete_similarity_section(
    sections: &mut ChannelSections,
    sample: &[Item],
    types: &ItemAttributeTypes,
    learned: SimilarityParameters,
    is_evaluated: bool,
) -> Result<(), TrainError> {
    let Some(section) = sections.non_empty(SIMILARITY_SECTION) else { return Ok(()) };
    let mut parameters: SimilarityParameters = decode_exact(section)?;
    if is_evaluated {
        let fields = choose_compared_fields(sample, types);
        parameters = fields.into_iter().map(|field| (format!("{FIELD_PREFIX}{field}"), 0.0)).collect();
    }
    parameters.extend(learned);
    let catalog: CatalogAtTraining = decode_exact(sections.require(GraphChannel.name())?)?;
    if let Some(pages) = catalog.trial_pages(sample) {
        parameters.insert(TRIAL_PAGES.to_owned(), pages);
    }
    sections.insert(SIMILARITY_SECTION, wire::encode(&parameters).into());
    Ok(())
}
