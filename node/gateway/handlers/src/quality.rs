//! Warnings about the stored data, from a sample whose size does not depend on the amount of data.
//!
//! The sample is the first page of the users who have events, and that of the items. Listings are ordered by a
//! hash of the id, so a first page is a uniform sample, and the same one on every call. It shows common faults, and can
//! miss what is rare, such as one crawler among a million users.

pub mod collector;
mod exposure;
mod live_model;

use crate::listing::{EVENT_SAMPLE_LISTING, ITEM_LISTING, PageReader};
use docent_api::data_quality::{DataQualityReport, DataQualityWarning, DataSampleSize};
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::exposure::ExposureReport;
use docent_gateway::data::warnings::{self, EventWarningKind, MAX_WARNINGS};
use docent_ingest::messages::{format_count, format_time, pluralize};
use docent_types::Result;
use docent_types::item::Item;
use docent_types::limits::MAX_FUTURE_MS;
use docent_types::listing::{MAX_PAGE_LIMIT, PAGE_BYTES, PageRequest, SampledEvent, UserEventSample};
use docent_types::schema::Schema;
use futures::future::BoxFuture;
use std::collections::BTreeMap;

/// The memory that the decoded events of a page take in addition to what is reserved for any page.
const SAMPLE_MEMORY_BYTES: usize = 8 * PAGE_BYTES;
/// Shares of fewer users or items than this say little, and neither do shares of fewer events than the next.
const MIN_USERS_OR_ITEMS: usize = 20;
const MIN_EVENTS: usize = 100;
/// One user with this many events is suspicious however few other users there are.
const MIN_EVENTS_OF_CRAWLER: u64 = 10_000;
/// The percentage from which one user or item dominates the events, and from which items lack something too often.
const LARGE_PERCENT: usize = 20;
/// The percentage from which a property is the rule.
const MAJORITY_PERCENT: usize = 50;
/// The percentage of events that should at least be likes.
const MIN_LIKE_PERCENT: usize = 1;
/// A timestamp that is further ahead than this is not explained by the drift of a clock.
const MAX_CLOCK_DRIFT_MS: i64 = 10 * 60_000;
/// The data is stale if its newest event is older than this.
const STALE_AFTER_DAYS: i64 = 30;

pub const DAY_MS: i64 = 86_400_000;

/// The report on the quality of the stored data.
#[derive(Clone, Copy)]
pub struct QualityHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> QualityHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Reads a sample of the events and items, and returns warnings about it, about what the collector has not used
    /// and about what lists have shown. They name no user.
    ///
    /// # Errors
    /// The error of any shard that the sample needs.
    pub fn data_quality(self) -> BoxFuture<'a, Result<DataQualityReport>> {
        let work = async move {
            let reservation =
                self.gateway.memory_budget().reserve(SAMPLE_MEMORY_BYTES, self.gateway.write_deadline()).await?;
            reservation.hold_until_response_is_sent();
            let first_page = PageRequest { limit: Some(MAX_PAGE_LIMIT), cursor: None };
            let users = PageReader::new(self.gateway).read_page(EVENT_SAMPLE_LISTING, first_page.clone()).await?;
            let items = PageReader::new(self.gateway).read_page(ITEM_LISTING, first_page).await?;

            let schema = self.gateway.current_schema();
            let sample = DataSample {
                users: &users.entries,
                events: users.entries.iter().flat_map(|user| &user.events).collect(),
                items: items.entries.iter().map(|state| &state.item).collect(),
                schema: &schema,
                now_ms: self.gateway.clock().now_ms(),
            };
            let size = DataSampleSize {
                users: sample.users.len() as u64,
                events: sample.events.len() as u64,
                items: sample.items.len() as u64,
                has_all_events: users.next_cursor.is_none() && sample.counted_events() == sample.events.len() as u64,
                has_all_items: items.next_cursor.is_none(),
            };
            let mut warnings = sample.warnings();
            warnings.extend(self.collector_warnings().await);

            let with_bursts = true;
            let exposure_report = ExposureReport::gather(self.gateway, with_bursts).await;
            warnings.extend(exposure::warnings(&exposure_report));
            let mut advice = Vec::from_iter(exposure::advice(&exposure_report));
            advice.extend(self.ancillary_items());
            advice.extend(no_expiry(&schema));
            advice.extend(self.gateway.collection().live_model().map(live_model::advice).unwrap_or_default());
            Ok(DataQualityReport {
                measured_at_ms: sample.now_ms,
                sample: size,
                warnings,
                advice,
                exposure_days: exposure_report.days,
            })
        };
        self.gateway.admit(Operation::GetDataQuality, work)
    }

    /// Names the items that the live version keeps out of lists, so that a wrong finding can be corrected.
    fn ancillary_items(self) -> Option<DataQualityWarning> {
        let collection = self.gateway.collection();
        let message = collection.describe_ancillary_items(collection.live_model()?)?;
        let fix = "if one of them should be recommended, set it to false under [ancillary_items] in the schema";
        Some(warning("ancillary_items", message, fix))
    }
}

/// Advises a collection that grows without a limit, as an upgraded one does.
fn no_expiry(schema: &Schema) -> Option<DataQualityWarning> {
    if schema.has_automatic_expiry || schema.default_keep_days.is_some() {
        return None;
    }
    let message = "anonymous visitors, and impressions without keep_days, are kept forever and will fill the disks";
    let fix = "set automatic_expiry = true in the schema, and preview it with `docent schema apply FILE --dry-run`";
    Some(warning("no_expiry", message.to_owned(), fix))
}

/// The data that the checks look at. Each check is a method that returns its warning.
pub struct DataSample<'a> {
    pub users: &'a [UserEventSample],
    /// The sampled events of all `users`.
    pub events: Vec<&'a SampledEvent>,
    pub items: Vec<&'a Item>,
    pub schema: &'a Schema,
    pub now_ms: i64,
}

impl DataSample<'_> {
    pub fn warnings(&self) -> Vec<DataQualityWarning> {
        let mut found = self.ingestion_warnings();
        let checks = [
            self.no_events(),
            self.few_likes(),
            self.negative_values(),
            self.future_timestamps(),
            self.same_timestamp(),
            self.no_recent_events(),
            self.single_event_users(),
            self.dominant_user(),
            self.dominant_item(),
            self.items_without_metadata(),
            self.items_without_title(),
        ];
        found.extend(checks.into_iter().flatten());
        found
    }

    /// Returns the number of events that the sampled users have, including those that were not sampled.
    fn counted_events(&self) -> u64 {
        self.users.iter().map(|user| user.event_count).sum()
    }

    /// Formats a number of events, as in `12 of 5,000 checked events`.
    fn describe_events(&self, count: usize) -> String {
        describe_share(count, self.events.len(), "event")
    }

    /// Repeats the warnings that the events would get if they were sent now, once for each type and problem.
    fn ingestion_warnings(&self) -> Vec<DataQualityWarning> {
        let mut counts: BTreeMap<(EventWarningKind, &str), usize> = BTreeMap::new();
        for event in &self.events {
            if let Some(kind) = warnings::check_event(self.schema, &event.event_type, event.value, event.timestamp_ms) {
                *counts.entry((kind, &event.event_type)).or_default() += 1;
            }
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));

        let mut found = Vec::new();
        for ((kind, type_name), count) in counts.into_iter().take(MAX_WARNINGS) {
            let events = format!("{} have the type {type_name:?}", self.describe_events(count));
            found.push(match kind {
                EventWarningKind::UndeclaredType => warning(
                    "undeclared_type",
                    format!("{events}, which the schema does not declare, so they have no effect"),
                    "declare the type with `docent schema apply`; the stored events then count without a new import",
                ),
                EventWarningKind::MissingValue => warning(
                    "missing_value",
                    format!("{events} and no value, so they are neither likes nor dislikes"),
                    "send the rating as the value, or give events without a rating another type",
                ),
                EventWarningKind::OutsideScale => warning(
                    "outside_scale",
                    format!("{events} and a value outside its scale"),
                    "declare the right `scale = [MIN, MAX]` with `docent schema apply`, or use one type for each scale",
                ),
                EventWarningKind::ShareTooLarge => warning(
                    "outside_scale",
                    format!("{events} and a share far above 1, which counts as 1"),
                    "send shares from 0 to 1, or declare `measure = \"amount\"` for seconds or plays",
                ),
                EventWarningKind::UnusedValue => warning(
                    "unused_value",
                    format!("{events} and a value that does not change how much they count"),
                    "declare `measure = \"share\"` or `measure = \"amount\"` with `docent schema apply`",
                ),
                EventWarningKind::TimestampInSeconds => warning(
                    "timestamp_in_seconds",
                    format!("{events} and are from before 1973, so their timestamps are probably in seconds"),
                    "send numeric timestamps in milliseconds since 1970",
                ),
            });
        }
        found
    }

    fn no_events(&self) -> Option<DataQualityWarning> {
        let message = "there are no events, so a model can use only the items' content".to_owned();
        let fix = "import a file with `docent import FILE`, or send events to `POST /v1/events`";
        self.events.is_empty().then(|| warning("no_events", message, fix))
    }

    fn few_likes(&self) -> Option<DataQualityWarning> {
        let likes = self.events.iter().filter(|event| self.schema.signal(&event.event_type, event.value) > 0.0);
        let count = likes.count();
        if reaches_percent(count, self.events.len(), MIN_LIKE_PERCENT) {
            return None;
        }
        let message = format!("{} count as likes, and models learn from likes", self.describe_events(count));
        let fix =
            "check the meanings and thresholds in `docent schema show`, and correct them with `docent schema apply`";
        Some(warning("few_likes", message, fix))
    }

    /// Finds likes with a negative value, which are usually returns. A type with thresholds may have such a scale.
    fn negative_values(&self) -> Option<DataQualityWarning> {
        let negative = self.events.iter().filter(|event| event.value.is_some_and(|value| value < 0.0));
        let likes = negative.filter(|event| self.schema.signal(&event.event_type, None) > 0.0);
        let counts = count_values(likes.map(|event| event.event_type.as_str()));
        let (type_name, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let effect = if self.schema.is_purchase(type_name) { "count as returns" } else { "still count as likes" };
        let message =
            format!("{} have the type {type_name:?} and a negative value, and {effect}", self.describe_events(count));
        let fix = "if they are returns, send them with the type `return`, as an import of orders does";
        Some(warning("negative_values", message, fix))
    }

    fn future_timestamps(&self) -> Option<DataQualityWarning> {
        let count = self.events.iter().filter(|event| event.timestamp_ms > self.now_ms + MAX_CLOCK_DRIFT_MS).count();
        let message = format!("{} have a time in the future", self.describe_events(count));
        let fix = "check the sender's clock, and give times with their offset from UTC";
        (count > 0).then(|| warning("future_timestamps", message, fix))
    }

    fn same_timestamp(&self) -> Option<DataQualityWarning> {
        let counts = count_values(self.events.iter().map(|event| event.timestamp_ms));
        let (timestamp_ms, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        if self.events.len() < MIN_EVENTS || !reaches_percent(count, self.events.len(), MAJORITY_PERCENT) {
            return None;
        }
        let message = format!(
            "{} have the same time, {}, as when a file has no timestamps, so their order and trends are unknown",
            self.describe_events(count),
            format_time(timestamp_ms)
        );
        let fix = "if the file has times, undo its import with `docent imports undo`, and import it again with its \
                   column mapped to `timestamp`";
        Some(warning("same_timestamp", message, fix))
    }

    fn no_recent_events(&self) -> Option<DataQualityWarning> {
        let times_ms = self.events.iter().map(|event| event.timestamp_ms);
        let newest_ms = times_ms.filter(|time_ms| *time_ms <= self.now_ms + MAX_FUTURE_MS).max()?;
        if newest_ms >= self.now_ms - STALE_AFTER_DAYS * DAY_MS {
            return None;
        }
        let message = format!(
            "no checked event is from the last {STALE_AFTER_DAYS} days; the newest is from {}",
            format_time(newest_ms)
        );
        let fix = "send current events to `POST /v1/events`; for a historical dataset, this is expected";
        Some(warning("no_recent_events", message, fix))
    }

    fn single_event_users(&self) -> Option<DataQualityWarning> {
        let count = self.users.iter().filter(|user| user.event_count == 1).count();
        if self.users.len() < MIN_USERS_OR_ITEMS || !reaches_percent(count, self.users.len(), MAJORITY_PERCENT) {
            return None;
        }
        let message = format!(
            "{} have only one event, which does not show what items go together",
            describe_share(count, self.users.len(), "user")
        );
        let fix = "check that a person keeps one user id across visits, and send views and clicks as well as purchases";
        Some(warning("single_event_users", message, fix))
    }

    fn dominant_user(&self) -> Option<DataQualityWarning> {
        let count = self.users.iter().map(|user| user.event_count).max()?;
        let total = self.counted_events();
        let is_comparable = self.users.len() >= MIN_USERS_OR_ITEMS && total >= MIN_EVENTS as u64;
        let is_dominant = reaches_percent(count as usize, total as usize, LARGE_PERCENT);
        if !is_dominant || (!is_comparable && count < MIN_EVENTS_OF_CRAWLER) {
            return None;
        }
        let message = format!(
            "one user has {} of the {} of {}, as a crawler, a test account or an id for all guests would",
            format_count(count),
            pluralize(total, "event"),
            pluralize(self.users.len() as u64, "checked user")
        );
        let fix = "find the user by the number of events in `docent users list --limit 1000`; add an id for all \
                   guests to guest_ids in the schema, and remove a crawler with `docent users erase`";
        Some(warning("dominant_user", message, fix))
    }

    fn dominant_item(&self) -> Option<DataQualityWarning> {
        let counts = count_values(self.events.iter().map(|event| event.item_id.as_str()));
        if counts.len() < MIN_USERS_OR_ITEMS || self.events.len() < MIN_EVENTS {
            return None;
        }
        let (item_id, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let message = format!("{} are on the item {item_id:?}", self.describe_events(count));
        let fix = "if it is a placeholder, a fee or a start page, take it down with `docent items take-down`";
        reaches_percent(count, self.events.len(), LARGE_PERCENT).then(|| warning("dominant_item", message, fix))
    }

    fn items_without_metadata(&self) -> Option<DataQualityWarning> {
        let count = self.items.iter().filter(|item| has_only_id(item)).count();
        if count == 0 || !reaches_percent(count, self.items.len(), LARGE_PERCENT) {
            return None;
        }
        let message = format!(
            "{} have only an id, so filters and similarity by content do not apply to them",
            describe_share(count, self.items.len(), "item")
        );
        let fix = "import the catalog with `docent import items`, and check that it has the same ids as the events";
        Some(warning("items_without_metadata", message, fix))
    }

    fn items_without_title(&self) -> Option<DataQualityWarning> {
        let count = self.items.iter().filter(|item| item.title.is_none() && !has_only_id(item)).count();
        if count == 0 || !reaches_percent(count, self.items.len(), LARGE_PERCENT) {
            return None;
        }
        let message = format!("{} have metadata but no title", describe_share(count, self.items.len(), "item"));
        let fix = "import the items again with the column of their names mapped to `title`";
        Some(warning("items_without_title", message, fix))
    }
}

fn warning(kind: &str, message: String, fix: &str) -> DataQualityWarning {
    DataQualityWarning { kind: kind.to_owned(), message, fix: fix.to_owned() }
}

fn describe_share(count: usize, total: usize, noun: &str) -> String {
    format!("{} of {}", format_count(count as u64), pluralize(total as u64, &format!("checked {noun}")))
}

fn reaches_percent(count: usize, total: usize, percent: usize) -> bool {
    100 * count >= percent * total
}

fn count_values<T: Ord>(values: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    for value in values {
        *counts.entry(value).or_default() += 1;
    }
    counts
}

fn has_only_id(item: &Item) -> bool {
    *item == Item::stub(item.item_id.clone())
}
