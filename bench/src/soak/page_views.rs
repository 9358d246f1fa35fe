//! A steady load of page views as the guides advise them: a view, a filtered list, its impressions, and now and then a
//! click or a change of an item. The users and items are those of [`docent_chaos::traffic`].

use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::traffic::TrafficSpec;
use parking_lot::Mutex;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, Ordering};

const MAX_CONCURRENT_PAGE_VIEWS: usize = 64;
const PAGE_VIEWS_PER_CLICK: usize = 10;
const PAGE_VIEWS_PER_ITEM_CHANGE: usize = 20;
/// Each item has one of this many values of the attribute `bucket`, so [`FILTER`] passes nine items in ten.
const BUCKET_COUNT: usize = 10;
const FILTER: &str = "bucket < 9";
const EVENT_ID_PREFIX: &str = "page";

/// Generates the requests of page views.
#[derive(Debug)]
pub(crate) struct PageViewLoad<'a> {
    gateways: &'a GatewayPool,
    load: TrafficSpec,
    acked_events: Mutex<AckedEvents>,
    is_stopped: AtomicBool,
}

impl<'a> PageViewLoad<'a> {
    pub(crate) fn new(gateways: &'a GatewayPool, load: TrafficSpec) -> PageViewLoad<'a> {
        PageViewLoad { gateways, load, acked_events: Mutex::default(), is_stopped: AtomicBool::new(false) }
    }

    /// Stores all items, with the attribute by which lists are filtered.
    pub(crate) fn put_items(&self, client: &NodeClient) -> Result<()> {
        let mut rng = SplitMix64::seed_from_u64(0);
        let mut items = Vec::new();
        for item in 0..self.load.item_count {
            items.push(json!({ "item_id": format!("i{item}"), "attributes": random_attributes(&mut rng) }));
        }
        for batch in items.chunks(1_000) {
            let (status, body) = client.put("/v1/items", &json!({ "items": batch }))?;
            ensure!(status == 200, "storing the items returned status {status}: {body}");
        }
        Ok(())
    }

    /// Starts `rate` page views per second until [`PageViewLoad::stop`] is called. Each reported latency covers all
    /// requests of one.
    pub(crate) fn run(&self, rate: f64) -> Result<LoadResult> {
        open_loop_while(
            rate,
            MAX_CONCURRENT_PAGE_VIEWS,
            |_| !self.is_stopped.load(Ordering::SeqCst),
            |number| self.view_page(number),
        )
    }

    /// Starts no further page views.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn acked_count(&self) -> usize {
        self.acked_events.lock().acked_count()
    }

    /// Checks that each acknowledged event is stored exactly once.
    pub(crate) fn audit(&self, cluster: &TestCluster) -> Result<()> {
        self.acked_events.lock().audit_with_prefix(cluster, EVENT_ID_PREFIX)
    }

    /// Sends each request of a page view to the next node, as a load balancer would.
    fn view_page(&self, number: usize) -> Result<()> {
        let mut rng = SplitMix64::seed_from_u64(number as u64);
        let user = format!("u{}", random_below(&mut rng, self.load.user_count));
        let viewed_item = format!("i{}", random_below(&mut rng, self.load.item_count));
        let view_id = format!("{EVENT_ID_PREFIX}-{number}");
        self.send(number, &[json!({ "event_id": view_id, "user_id": user, "item_id": viewed_item, "type": "view" })])?;

        let request = json!({ "user_id": user, "n": self.load.page_size, "filter": FILTER });
        let list = self.gateways.pick(number + 1)?.client.recommend_with(request)?;
        let items = item_ids(&list);
        ensure!(items.len() == self.load.page_size, "{} of {} items: {list}", items.len(), self.load.page_size);
        let list_id = list["recommendation_id"].as_str().with_context(|| format!("a list has no id: {list}"))?;

        let mut impressions = Vec::new();
        for (index, item) in items.iter().enumerate() {
            impressions.push(json!({
                "event_id": format!("{view_id}-{index}"), "user_id": user, "item_id": item, "type": "impression",
                "recommendation_id": list_id, "position": index + 1,
            }));
        }
        self.send(number + 2, &impressions)?;

        if number.is_multiple_of(PAGE_VIEWS_PER_CLICK) {
            let mut click = impressions[random_below(&mut rng, items.len())].clone();
            click["event_id"] = json!(format!("{view_id}-click"));
            click["type"] = json!("click");
            self.send(number + 3, &[click])?;
        }
        if number.is_multiple_of(PAGE_VIEWS_PER_ITEM_CHANGE) {
            let path = format!("/v1/items/i{}", random_below(&mut rng, self.load.item_count));
            let change = json!({ "attributes": random_attributes(&mut rng) });
            let (status, body) = self.gateways.pick(number + 4)?.client.patch(&path, &change)?;
            ensure!(status == 200, "the change of {path} returned status {status}: {body}");
        }
        Ok(())
    }

    fn send(&self, gateway: usize, events: &[Value]) -> Result<()> {
        let outcomes = self.gateways.pick(gateway)?.client.ingest(events);
        let are_acked = self.acked_events.lock().record_batch(events, outcomes.as_deref().ok());
        ensure!(are_acked, "a page's events were not acknowledged: {outcomes:?}");
        Ok(())
    }
}

fn random_below(rng: &mut SplitMix64, bound: usize) -> usize {
    rng.next_u64() as usize % bound
}

fn random_attributes(rng: &mut SplitMix64) -> Value {
    json!({ "bucket": random_below(rng, BUCKET_COUNT) })
}
