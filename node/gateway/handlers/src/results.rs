//! Sums the results of all user shards into a report, and says what it lacks.

pub mod currencies;

use currencies::{CountsByCurrency, ReportCurrencies};
use docent_api::operations::Operation;
use docent_api::results::{MISSING_SHARD_WARNING, ResultRow, ResultsReport, ResultsRequest, ResultsWarning};
use docent_api::text::{format_date, format_time, pluralize};
use docent_gateway::Gateway;
use docent_gateway::routing::concurrent::try_join_all;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::splits::retry_after_splits;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_types::collection::CollectionState;
use docent_types::currency::CurrencyCode;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::goal::{ATTRIBUTION_WINDOW_MS, DeclaredGoal};
use docent_types::legacy::mixed_results::mixed_currency;
use docent_types::results::{
    ListOrigin, OriginId, REVENUE_SCALE, ResultCounts, ResultKey, ResultsQuery, ShardResults, day_of, day_start_ms,
};
use docent_types::schema::Schema;
use docent_types::upgrade::Feature;
use docent_types::{Error, Keyspace, Result, ShardId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a report waits for a shard. One attempt gets a third of it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(6);

/// The operation that reports what lists have earned.
#[derive(Clone, Copy)]
pub struct ResultsHandlers<'a> {
    gateway: &'a Gateway,
}

enum ShardOutcome {
    Counted(ShardResults),
    Missing(ShardId, Error),
}

impl<'a> ResultsHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the results. A shard that does not respond is named in a warning.
    ///
    /// # Errors
    /// `Invalid`, naming the parameter.
    pub fn get_results(self, request: ResultsRequest) -> BoxFuture<'a, Result<ResultsReport>> {
        let work = async move {
            let now_ms = self.gateway.clock().now_ms();
            let query = request.to_query(now_ms)?;
            let deadline = Deadline::after(REPORT_TIMEOUT);
            let outcomes = retry_after_splits(|| self.read_shards(&query, deadline)).await?;
            let collection = self.gateway.collection();
            let counts_goals = self.gateway.newest_metadata().supports(Feature::GoalCounts);
            let goal = collection.schema.counted_goal().filter(|_| counts_goals);
            Ok(block_in_place_if(query.by_item, || {
                let mut builder = ReportBuilder::new(&query, &collection);
                for outcome in outcomes {
                    builder.add_shard(outcome);
                }
                builder.finish(&request, goal, now_ms)
            }))
        };
        self.gateway.admit(Operation::GetResults, work)
    }

    /// Returns true if a list has been clicked in the default period. It needs no permission.
    pub(crate) async fn has_recent_clicks(self) -> Result<bool> {
        let query = ResultsRequest::default().to_query(self.gateway.clock().now_ms())?;
        let deadline = Deadline::after(REPORT_TIMEOUT);
        let collection = self.gateway.collection();
        let mut builder = ReportBuilder::new(&query, &collection);
        for outcome in retry_after_splits(|| self.read_shards(&query, deadline)).await? {
            builder.add_shard(outcome);
        }
        Ok(ReportCurrencies::new(&collection.schema, &builder.shop).sum(&builder.total).clicks > 0)
    }

    async fn read_shards(self, query: &ResultsQuery, deadline: Deadline) -> Result<Vec<ShardOutcome>> {
        let mut reads = Vec::new();
        for shard in self.gateway.metadata_view()?.shards(Keyspace::Users) {
            reads.push(self.read_shard(shard, query.clone(), deadline));
        }
        try_join_all(reads).await
    }

    async fn read_shard(self, shard: ShardId, query: ResultsQuery, deadline: Deadline) -> Result<ShardOutcome> {
        let request = ShardRequest::ReadResults { shard, query };
        match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await {
            Ok(ShardResponse::Results(results)) => Ok(ShardOutcome::Counted(results)),
            Ok(_) => Err(unexpected_shard_response(shard)),
            Err(error) if error.is_shard_retired() => Err(error),
            Err(error) => Ok(ShardOutcome::Missing(shard, error)),
        }
    }
}

/// The sums of the shards that have been added so far.
struct ReportBuilder<'a> {
    query: &'a ResultsQuery,
    collection: &'a CollectionState,
    origins: BTreeMap<OriginId, ListOrigin>,
    /// The keys have no currency.
    rows: BTreeMap<ResultKey, CountsByCurrency>,
    total: CountsByCurrency,
    shop: CountsByCurrency,
    shop_by_day: BTreeMap<u32, CountsByCurrency>,
    /// The counts without their revenue.
    by_origin: BTreeMap<OriginId, ResultCounts>,
    /// The currencies that shards have not kept apart, because an upgrade is not finalized.
    mixed_currencies: BTreeSet<CurrencyCode>,
    first_item_day: u32,
    are_items_truncated: bool,
    outdated_since_ms: Option<i64>,
    warnings: Vec<ResultsWarning>,
}

impl<'a> ReportBuilder<'a> {
    fn new(query: &'a ResultsQuery, collection: &'a CollectionState) -> ReportBuilder<'a> {
        // A click can be counted before its list is, so the stored names are not enough.
        let scenarios = collection.scenarios.keys().map(|name| Some(name.as_str())).chain([None]);
        ReportBuilder {
            query,
            collection,
            origins: scenarios.flat_map(ListOrigin::all_of).map(|origin| (origin.id(), origin)).collect(),
            rows: BTreeMap::new(),
            total: CountsByCurrency::default(),
            shop: CountsByCurrency::default(),
            by_origin: BTreeMap::new(),
            shop_by_day: BTreeMap::new(),
            mixed_currencies: BTreeSet::new(),
            first_item_day: 0,
            are_items_truncated: false,
            outdated_since_ms: None,
            warnings: Vec::new(),
        }
    }

    fn add_shard(&mut self, outcome: ShardOutcome) {
        let results = match outcome {
            ShardOutcome::Counted(results) => results,
            ShardOutcome::Missing(shard, error) => {
                let message = format!("the figures lack shard {shard}, so try again: {}", error.message);
                self.warn(MISSING_SHARD_WARNING, message);
                return;
            }
        };
        self.origins.extend(results.origins.into_iter().map(|origin| (origin.id(), origin)));
        self.first_item_day = self.first_item_day.max(results.first_item_day);
        self.are_items_truncated |= results.are_items_truncated;
        self.outdated_since_ms = self.outdated_since_ms.into_iter().chain(results.outdated_since_ms).min();
        for (key, counts) in results.items {
            self.add_to_row(key, counts);
        }
        for (key, counts) in results.totals {
            self.add_total(&key, counts);
        }
    }

    fn add_to_row(&mut self, mut key: ResultKey, counts: ResultCounts) {
        let currency = key.currency.take();
        self.rows.entry(key).or_default().add(currency, counts);
    }

    fn add_total(&mut self, key: &ResultKey, counts: ResultCounts) {
        let query = self.query;
        self.by_origin.entry(key.origin).or_default().accumulate(ResultCounts { revenue: 0, ..counts });
        if key.origin == OriginId::SHOP {
            self.shop.add(key.currency, counts);
            self.shop_by_day.entry(key.day).or_default().add(key.currency, counts);
        }
        self.mixed_currencies.extend(mixed_currency(key));
        let is_covered = query.covers(key.origin);
        let is_in_total = if query.origins.is_some() { is_covered } else { key.origin == OriginId::ALL_LISTS };
        if is_in_total {
            self.total.add(key.currency, counts);
        }
        let is_in_row = if query.by_origin { is_covered } else { is_in_total };
        if is_in_row && !query.by_item {
            self.add_to_row(query.row_key(key), counts);
        }
    }

    fn finish(mut self, request: &ResultsRequest, goal: Option<DeclaredGoal<'_>>, now_ms: i64) -> ResultsReport {
        let query = self.query;
        let schema = &self.collection.schema;
        let has_orders =
            [OriginId::SHOP, OriginId::UNCOUNTED].iter().any(|origin| self.in_period(*origin).purchases != 0);
        let currencies = ReportCurrencies::new(schema, &self.shop);
        // Advice about absent events would be wrong while a shard is missing.
        if self.warnings.is_empty() {
            self.warn_about_events(request.scenario.as_deref(), goal, currencies.sum(&self.total));
        }
        self.warn_about_counts();
        self.warn_about_currencies(&currencies);

        self.rows.retain(|_, counts| !counts.is_zero());
        if !query.by_origin && !query.by_item {
            // A chart needs every day, and the shop also sells on days without lists.
            for day in query.first_day..=query.last_day {
                self.rows.entry(ResultKey::total(day, OriginId::ALL_LISTS)).or_default();
            }
        }
        let mut rows = Vec::from_iter(std::mem::take(&mut self.rows));
        let limit = request.row_limit() as usize;
        if rows.len() > limit {
            let message =
                format!("these are the best {limit} of {} rows; raise limit or shorten the period", rows.len());
            self.warn("more_rows", message);
        }
        rows.sort_by_cached_key(|(_, counts)| currencies.sum(counts).rank());
        rows.truncate(limit);
        rows.sort_by_key(|(key, _)| key.day);

        let only_mixed_currency = self.mixed_currencies.first().copied().filter(|_| self.mixed_currencies.len() == 1);
        ResultsReport {
            first_day: format_day(query.first_day),
            last_day: format_day(query.last_day),
            counted_at_ms: self.outdated_since_ms.unwrap_or(now_ms),
            total: unlabelled_row(&self.total, &self.shop, &currencies),
            rows: rows.iter().map(|(key, counts)| self.labelled_row(key, counts, &currencies)).collect(),
            currency: currencies.main.or(only_mixed_currency).map(|code| code.to_string()),
            converted_currencies: currencies.other_codes(true),
            unconverted_currencies: currencies.other_codes(false),
            attribution: describe_attribution(schema, goal, has_orders),
            goal: goal.map(DeclaredGoal::name),
            has_orders,
            warnings: self.warnings,
        }
    }

    fn in_period(&self, origin: OriginId) -> ResultCounts {
        self.by_origin.get(&origin).copied().unwrap_or_default()
    }

    fn labelled_row(&self, key: &ResultKey, counts: &CountsByCurrency, currencies: &ReportCurrencies<'_>) -> ResultRow {
        let mut row = if self.query.by_day {
            let shop = self.shop_by_day.get(&key.day).cloned().unwrap_or_default();
            ResultRow { day: Some(format_day(key.day)), ..unlabelled_row(counts, &shop, currencies) }
        } else {
            unlabelled_row(counts, &self.shop, currencies)
        };
        if self.query.by_origin {
            let origin = self.origins.get(&key.origin);
            row.scenario = origin.and_then(|origin| origin.scenario.clone());
            row.list = Some(origin.map_or("unknown", |origin| origin.list.as_str()).to_owned());
            row.is_fallback = origin.is_some_and(|origin| self.is_fallback(origin));
        }
        if let Some(item_id) = &key.item_id {
            row.item_id = Some(item_id.as_str().to_owned());
            row.lists = None;
        }
        row
    }

    fn is_fallback(&self, origin: &ListOrigin) -> bool {
        let Some(scenario) = origin.scenario.as_ref().and_then(|name| self.collection.scenarios.get(name)) else {
            return false;
        };
        let own_kind = scenario.rules.list.unwrap_or_default();
        scenario.rules.fallback.is_some_and(|kind| kind != own_kind && kind.name() == origin.list)
    }

    fn warn(&mut self, kind: &str, message: impl Into<String>) {
        self.warnings.push(ResultsWarning { kind: kind.to_owned(), message: message.into() });
    }

    fn warn_about_counts(&mut self) {
        if let Some(since_ms) = self.outdated_since_ms {
            self.warn("outdated", format!("what has arrived since {} is still being counted", format_time(since_ms)));
        }
        if self.query.by_item && self.first_item_day > self.query.first_day {
            let day = format_day(self.first_item_day);
            let message = format!("the figures of items are incomplete before {day}; more user shards keep more days");
            self.warn("incomplete_items", message);
        }
        if self.are_items_truncated {
            let message = "there are so many items that some figures are too low; ask for fewer days, or for one \
                           scenario or item";
            self.warn("incomplete_items", message);
        }
    }

    fn warn_about_currencies(&mut self, currencies: &ReportCurrencies<'_>) {
        let unconverted = currencies.other_codes(false);
        let message = match currencies.main {
            Some(main) if !unconverted.is_empty() => format!(
                "the revenue in {} is reported apart from that in {main}; to add it, declare currency and \
                 exchange_rates in the schema",
                unconverted.join(", ")
            ),
            _ if self.mixed_currencies.len() > 1 => {
                format!("the revenue adds up {} currencies until the upgrade is finalized", self.mixed_currencies.len())
            }
            _ => return,
        };
        // The console folds all but the first few warnings.
        self.warnings.insert(0, ResultsWarning { kind: "mixed_currencies".to_owned(), message });
    }

    fn warn_about_events(&mut self, scenario: Option<&str>, goal: Option<DeclaredGoal<'_>>, total: ResultCounts) {
        if let Some(name) = scenario
            && !self.origins.values().any(|origin| origin.scenario.as_deref() == scenario)
        {
            self.warn("unknown_scenario", format!("there is no scenario {name}, and no list was served under it"));
        }
        if total.lists > 0 && total.impressions == 0 {
            self.warn("no_impressions", "no impressions were reported; send them with their list's recommendation_id");
        }
        if total.lists > 0 && total.clicks == 0 {
            self.warn("no_clicks", "no clicks were reported; send them with their list's recommendation_id");
        }
        let site = self.in_period(OriginId::SHOP);
        match goal {
            Some(goal) if site.goal == 0 => {
                self.warn(
                    "no_goal_events",
                    format!("the period has no event that counts for the goal {}", goal.name()),
                );
            }
            None if site.purchases == 0 => {
                let message = "the period has no outcome beyond clicks; send purchases from your backend, with their \
                               value, or name your own goal in the schema";
                self.warn("no_purchases", message);
            }
            _ => {}
        }
        let unpriced_count = self.in_period(OriginId::UNPRICED).purchases;
        if unpriced_count > 0 {
            let purchases = pluralize(unpriced_count as u64, "purchase");
            self.warn("unpriced_purchases", format!("the revenue lacks {purchases} without a value"));
        }
        let uncounted = self.in_period(OriginId::UNCOUNTED);
        if uncounted.purchases > 0 {
            let events = pluralize(uncounted.purchases as u64, "event");
            let message =
                format!("purchases and refunds from pages do not count ({events}); let your backend send them");
            self.warn("browser_purchases", message);
        }
        let unproven_count = uncounted.impressions + uncounted.clicks;
        if unproven_count > 0 {
            let events = pluralize(unproven_count as u64, "event");
            let message = format!(
                "the figures lack {events} whose recommendation_id is from another user's list, a list without the \
                 item, a preview, another system or an early release"
            );
            self.warn("unproven_events", message);
        }
    }
}

fn format_day(day: u32) -> String {
    format_date(day_start_ms(day))
}

fn unlabelled_row(row: &CountsByCurrency, shop: &CountsByCurrency, currencies: &ReportCurrencies<'_>) -> ResultRow {
    let by_currency = currencies.paid(row, shop);
    let counts = currencies.sum(row);
    let shop = currencies.sum(shop);
    ResultRow {
        lists: Some(counts.lists),
        impressions: counts.impressions,
        clicks: counts.clicks,
        orders: counts.orders,
        purchases: counts.purchases,
        revenue: counts.revenue as f64 / REVENUE_SCALE,
        shop_orders: shop.orders,
        shop_revenue: shop.revenue as f64 / REVENUE_SCALE,
        by_currency,
        goal: counts.goal as f64 / REVENUE_SCALE,
        site_goal: shop.goal as f64 / REVENUE_SCALE,
        ..ResultRow::default()
    }
}

fn describe_attribution(schema: &Schema, goal: Option<DeclaredGoal<'_>>, has_orders: bool) -> Vec<String> {
    let window_days = day_of(ATTRIBUTION_WINDOW_MS);
    let mut sentences = Vec::new();
    if let Some(DeclaredGoal { event_type, is_value }) = goal {
        let amount = if is_value { "Its value is added up." } else { "It counts once for each user, item and day." };
        sentences.push(format!(
            "An event of the type {event_type} is credited to the list in which the same user last clicked that item, \
             within {window_days} days. {amount}"
        ));
    }
    if has_orders {
        let mut purchase_types = schema.purchase_types();
        purchase_types.retain(|name| schema.is_purchase(name));
        sentences.push(format!(
            "A purchase ({}) is credited to the list in which the same user last clicked that product, within \
             {window_days} days.",
            purchase_types.join(", ")
        ));
        let refund_types = DEFAULT_REFUND_TYPES.join(", ");
        sentences.push(format!(
            "A refund ({refund_types}) is deducted on the day of its purchase, if that is still stored."
        ));
    }
    let for_all_sites = [
        "Some of this would have happened anyway. Only an experiment shows how much a list adds.",
        "Visitors who send no events, such as those without consent, count only in the number of lists.",
        "Lists are counted about a second late, and a node that crashes loses those that it has not stored.",
        "Past figures outlive expired events and erased users, unless a history is very long. They lose events that \
         are deleted one by one, undone imports, a user's oldest events beyond the quota for browsers, and after a \
         restore the users who were erased since the backup.",
        "Changing event types or the goal, or deleting or regrouping variants, can change what is credited in the past.",
    ];
    sentences.extend(for_all_sites.map(str::to_owned));
    sentences
}
