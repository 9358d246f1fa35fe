//! The phases that sample orders and report the ancillary items in them, and the purchases that end a search.
//!
//! Users are ordered by a hash of their ids, so the first of each virtual worker are a uniform sample that does not
//! depend on the nodes.

use super::CompositeWorker;
use crate::channels::EventTypeTable;
use crate::channels::orders::group_into_orders;
use crate::composite::training::ancillary_items::{SampledCustomer, find_ancillary_items, find_passed_pages};
use crate::composite::training::buyer_sample::{BuyerSample, OrderSampleReport};
use crate::composite::training::message::{CompositeBlob, chief_worker};
use crate::composite::training::statistics::ItemSummary;
use crate::composite::training::timeline::TimelineView;
use docent_model::ended_searches::{BuyerVisits, OneTimePurchaseKind, find_one_time_kinds};
use docent_placement::hash::fingerprint;
use docent_train::message::AlgorithmMessage;
use docent_train::timeline::TimelineEvent;
use docent_train::{TrainError, TrainResponse, wire};
use docent_types::ItemId;
use docent_types::job_choices::{AncillaryItem, OrderFindings};
use docent_types::product::product_id_for_value;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A virtual worker's sample ends at this many customers, or at the next number of order lines.
const MAX_CUSTOMERS: usize = 256;
const MAX_LINES: usize = 8_192;
/// Only a customer's newest orders are sampled, so that a few wholesalers cannot decide the result.
const MAX_ORDERS_PER_CUSTOMER: usize = 12;
/// The number of users whose visits are sampled, 4,096 in total.
const MAX_VISITORS: usize = 64;
/// A larger order is left out.
const MAX_ORDER_ITEMS: usize = 128;
/// The number of a customer's attributes and context features that can define a group.
const MAX_GROUPS_PER_CUSTOMER: usize = 16;

/// The sampled customers of one virtual worker.
#[derive(Default, Serialize, Deserialize)]
struct OrderSample {
    customers: Vec<SampledCustomer>,
    /// The ids of the ordered items, by fingerprint.
    item_ids: BTreeMap<u64, String>,
    line_count: usize,
    /// The number of users whose visits were read.
    visitor_count: usize,
    browsing: BuyerSample,
}

impl OrderSample {
    fn is_full(&self) -> bool {
        self.customers.len() >= MAX_CUSTOMERS || self.line_count >= MAX_LINES
    }

    /// Adds a user who has orders or visits. Held-out events count too, since the result serves the refitted version.
    fn add_user(&mut self, user: TimelineView<'_>, event_types: &EventTypeTable) {
        let mut purchases = Vec::new();
        let mut views = Vec::new();
        for positive in user.timeline.all_positives() {
            for event in user.timeline.item_events(positive, |positive| fingerprint(user.item_id(positive.item))) {
                if !event_types.of(&event).is_purchase {
                    views.push(event);
                } else if !user.timeline.is_claimed(event.details.event_type) {
                    purchases.push(event);
                }
            }
        }
        let mut viewed_items = Vec::from_iter(views.iter().map(|event| event.item));
        let visits = self.sample_visits(user, views);
        let Some(newest) = purchases.iter().max_by_key(|event| event.timestamp_ms) else {
            if !visits.is_empty() {
                self.customers.push(SampledCustomer { visits, ..SampledCustomer::default() });
            }
            return;
        };
        self.browsing.add_user(user, event_types);
        let context = user.encoded_context(newest.details, None);
        let groups = user.attributes().iter().chain(&context.features).take(MAX_GROUPS_PER_CUSTOMER).copied().collect();
        let mut customer = SampledCustomer { groups, visits, ..SampledCustomer::default() };
        viewed_items.sort_unstable();

        let mut orders = Vec::from_iter(group_into_orders(purchases, |event| Some(event.item)));
        orders.retain(|(_, items)| items.len() <= MAX_ORDER_ITEMS);
        orders.sort_by_key(|((_, visit), _)| *visit);
        for (_, items) in &orders[orders.len().saturating_sub(MAX_ORDERS_PER_CUSTOMER)..] {
            let mut order = Vec::with_capacity(items.len());
            for item in items {
                let id = user.item_id(*item);
                let item_fingerprint = fingerprint(id);
                self.item_ids.entry(item_fingerprint).or_insert_with(|| id.to_string());
                order.push(item_fingerprint);
                if viewed_items.binary_search(item).is_ok() {
                    customer.viewed.insert(item_fingerprint);
                }
            }
            self.line_count += order.len();
            customer.orders.push(order);
        }
        self.customers.push(customer);
    }

    /// Returns the newest of a user's visits that have several items, unless enough users have been sampled.
    fn sample_visits(&mut self, user: TimelineView<'_>, mut views: Vec<TimelineEvent>) -> Vec<Vec<u64>> {
        if views.len() < 2 || user.timeline.is_unproven() || self.visitor_count >= MAX_VISITORS {
            return Vec::new();
        }
        self.visitor_count += 1;
        // What Docent puts first is opened first, which must not make it look like a home page.
        views.retain(|event| !event.details.is_recommended);
        views.sort_by_key(|event| event.timestamp_ms);
        let mut visits = Vec::new();
        for events in
            views.chunk_by(|a, b| !b.moment().starts_visit_after(a.moment())).rev().take(MAX_ORDERS_PER_CUSTOMER)
        {
            if events.len() > MAX_ORDER_ITEMS || !events.is_sorted_by(|a, b| a.timestamp_ms < b.timestamp_ms) {
                continue;
            }
            let mut visit = Vec::new();
            for id in events.iter().map(|event| user.item_id(event.item)) {
                let item_fingerprint = fingerprint(id);
                if !visit.contains(&item_fingerprint) {
                    self.item_ids.entry(item_fingerprint).or_insert_with(|| id.to_string());
                    visit.push(item_fingerprint);
                }
            }
            if visit.len() > 1 {
                visits.insert(0, visit);
            }
        }
        visits
    }
}

impl CompositeWorker {
    /// Builds [`CompositeBlob::OrderSample`] for each virtual worker. A model that uses only ids knows no orders.
    pub(super) async fn sample_orders(&self) -> Result<(), TrainError> {
        if self.options.is_none() {
            return Ok(());
        }
        let users = self.session.users()?;
        let event_types = EventTypeTable::new(&self.session.item_input()?.schema());
        // An ancillary item leaves all lists, which invented visitors must not bring about.
        let only_named = self.pull_recent_likes().await?.are_users_named;
        let results = self.results.clone();
        let work = move || {
            for (virtual_worker, rows) in &users.side.virtual_workers {
                let mut sample = OrderSample::default();
                for timeline in users.side.timelines.users.range(rows.clone()) {
                    if sample.is_full() {
                        break;
                    }
                    if !(only_named && timeline.is_unnamed()) {
                        sample.add_user(TimelineView::from_decoded(&users.side, &timeline), &event_types);
                    }
                }
                let encoded = wire::encode(&sample);
                results.lock().blobs.insert(CompositeBlob::OrderSample(*virtual_worker), encoded.into());
            }
        };
        self.session.compute(work).await
    }

    /// Pulls the samples of all user workers, and responds with [`OrderSampleReport`].
    pub(super) async fn report_ancillary_items(&self) -> Result<TrainResponse, TrainError> {
        let input = self.session.item_input()?;
        let schema = input.schema();
        let mut report = OrderSampleReport::default();
        if self.options.is_some() {
            let mut samples: Vec<OrderSample> =
                self.gather(&self.session.request.assignment.users, CompositeBlob::OrderSample).await?;
            let anonymity_threshold = schema.anonymity_threshold;
            let buyers = samples.iter_mut().flat_map(|sample| sample.browsing.buyers.drain(..)).collect();
            report.one_time_kinds = self.find_one_time_kinds(buyers, anonymity_threshold).await?;
            report.orders = self.session.compute(move || find_in_samples(samples, anonymity_threshold)).await?;
        }

        report.goal = self.pull_recent_likes().await?.goal_evidence(&schema);
        let mut ids = Vec::from_iter(report.orders.ancillary_items.iter().map(|item| item.id.as_str().to_owned()));
        // The schema overrides the job in either direction.
        for (name, _) in schema.ancillary_items.iter().filter(|(_, is_ancillary)| !**is_ancillary) {
            let product = product_id_for_value(name);
            ids.retain(|id| id != name && product.as_ref().is_none_or(|product| product.as_str() != id));
        }
        for (id, _) in schema.ancillary_items.iter().filter(|(_, is_ancillary)| **is_ancillary) {
            ids.push(input.product_id(id).as_deref().unwrap_or(id).to_owned());
        }
        self.serve(CompositeBlob::AncillaryItems, wire::encode(&ids));
        Ok(TrainResponse::Algorithm(report.to_encoded()))
    }

    /// An incremental job finds none, and keeps those of its parent.
    async fn find_one_time_kinds(
        &self,
        buyers: Vec<BuyerVisits>,
        min_users: u32,
    ) -> Result<Vec<OneTimePurchaseKind>, TrainError> {
        let request = &self.session.request;
        if buyers.is_empty() || request.is_incremental() {
            return Ok(Vec::new());
        }
        let summaries: Vec<ItemSummary> = self.gather(&request.assignment.items, CompositeBlob::ItemSummary).await?;
        let work = move || {
            let item_terms = summaries.iter().flat_map(ItemSummary::sampled_terms).collect();
            find_one_time_kinds(&buyers, &item_terms, min_users)
        };
        self.session.compute(work).await
    }

    pub(super) async fn pull_ancillary_items(&self) -> Result<BTreeSet<Arc<str>>, TrainError> {
        self.pull(chief_worker(&self.session.request.assignment), CompositeBlob::AncillaryItems).await
    }
}

fn find_in_samples(mut samples: Vec<OrderSample>, anonymity_threshold: u32) -> OrderFindings {
    let mut customers: Vec<SampledCustomer> =
        samples.iter_mut().flat_map(|sample| sample.customers.drain(..)).collect();
    let sampled_orders = customers.iter().map(|customer| customer.orders.len() as u64).sum();
    let mut found = find_passed_pages(&customers, anonymity_threshold as usize);
    customers.retain(|customer| !customer.orders.is_empty());
    found.extend(find_ancillary_items(&customers, anonymity_threshold as usize));
    let mut ancillary_items = Vec::new();
    for (item, share) in found {
        let id = samples.iter().find_map(|sample| ItemId::new(sample.item_ids.get(&item)?.as_str()).ok());
        ancillary_items.extend(id.map(|id| AncillaryItem { id, share }));
    }
    OrderFindings { sampled_orders, ancillary_items }
}
