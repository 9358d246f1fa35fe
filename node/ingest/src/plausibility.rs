//! Says what the sampled events of a source mean, and whether that is plausible. See `node/ingest/README.md#doubts`.
//!
//! The command and uploads share these checks. Those that need the unused columns are in [`crate::detection`].

use crate::columns::ATTRIBUTE_PREFIX;
use crate::detection::ReadingPlan;
use crate::entities::CONTENT_FIELDS;
use crate::item_lists::{HISTORY_FIELD, IMPRESSION_TYPE};
use crate::messages::{format_count, pluralize, shorten_quote};
use crate::rating_scale::{RatingScaleAction, check_rating_scale, values_by_type};
use docent_proto::v1::Event;
use docent_types::item::Item;
use docent_types::order_line::CANCELLATION_TYPE;
use docent_types::schema::{FeedbackKind, Schema};
use std::collections::{BTreeMap, BTreeSet};

/// The flag by which a user says that a doubtful reading is intended.
pub const CONFIRM_FLAG: &str = "--confirm-reading";
/// With fewer ratings, nearly all may be dislikes by chance.
const MIN_JUDGED_RATINGS: u64 = 100;
/// The number of events whose items are looked up.
const PROBED_EVENTS: usize = 50;
/// With fewer items in the catalog or in the file, the two may have none in common by chance.
const MIN_COMPARED_ITEMS: usize = 10;

/// The options that probably read a file as it is meant.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReadingCorrection {
    /// `(field, column)` pairs. They replace the user's pairs that have the same field or column.
    pub map: Vec<(String, String)>,
    pub event_type: Option<&'static str>,
    pub unrated: Option<f32>,
    /// The query whose result is read in place of the file.
    pub query: Option<String>,
}

impl ReadingCorrection {
    pub(crate) fn with_column(mut self, field: &str, column: &str) -> ReadingCorrection {
        self.map.push((field.to_owned(), column.to_owned()));
        self
    }

    /// Returns true if the options are those of an import of items, and not of events.
    pub fn is_for_items(&self) -> bool {
        self.map
            .iter()
            .any(|(field, _)| field.starts_with(ATTRIBUTE_PREFIX) || CONTENT_FIELDS.contains(&field.as_str()))
    }

    /// Returns the flags of `docent import`, quoted for a shell.
    pub fn to_flags(&self) -> String {
        let mut flags = Vec::from_iter(self.query.as_ref().map(|sql| format!("--sql {}", shell_quote(sql))));
        for (field, column) in &self.map {
            flags.push(format!("--map {}", shell_quote(&crate::columns::format_map_pair(field, column))));
        }
        flags.extend(self.event_type.map(|name| format!("--type {name}")));
        flags.extend(self.unrated.map(|value| format!("--unrated {value}")));
        flags.join(" ")
    }
}

/// Quotes a word for a POSIX shell, unless it needs no quotes.
pub fn shell_quote(word: &str) -> String {
    if !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-=,:".contains(&byte)) {
        return word.to_owned();
    }
    // Queries have many single quotes, and stay readable in double ones if the shell would expand nothing there.
    if word.contains('\'') && !word.contains(['"', '$', '`', '\\', '!']) {
        return format!("\"{word}\"");
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// A reason to store nothing of a file until the user has corrected or confirmed its reading.
#[derive(Clone, Debug, PartialEq)]
pub struct DoubtfulReading {
    /// It does not name the file.
    pub reason: String,
    pub correction: Option<ReadingCorrection>,
}

impl DoubtfulReading {
    /// Returns the reason with the flags that correct it.
    pub fn describe(&self) -> String {
        match &self.correction {
            Some(correction) => format!("{}; to correct that, use {}", self.reason, correction.to_flags()),
            None => self.reason.clone(),
        }
    }
}

/// The result of one check.
#[derive(Debug)]
pub struct ReadingCheck {
    /// What was counted.
    pub note: String,
    pub doubt: Option<DoubtfulReading>,
}

/// Counts the likes, dislikes and showings among a source's first events, on the scales that an import would declare.
pub fn check_meaning(events: &[&Event], schema: &Schema) -> ReadingCheck {
    let mut types = schema.types.clone();
    let mut doubt = None;
    for (name, values) in values_by_type(events.iter().copied()) {
        if let Some(declared) = schema.types.get(&name)
            && declared.is_conditional()
            && let Some(marker) = find_unrated_marker(&values)
            && !declared.scale.is_some_and(|scale| scale.contains(marker))
        {
            let reason = format!(
                "{} of the first {} are {marker}, which does not fit the others and probably means \"not rated\"",
                format_count(values.iter().filter(|value| **value == marker).count() as u64),
                pluralize(values.len() as u64, "rating")
            );
            let correction = Some(ReadingCorrection { unrated: Some(marker), ..ReadingCorrection::default() });
            doubt = Some(DoubtfulReading { reason, correction });
        }
        if let RatingScaleAction::Declare(inferred) = check_rating_scale(schema, &name, &values) {
            types.insert(name, *inferred);
        }
    }

    let mut like_count = 0;
    let mut dislike_count = 0;
    let mut showing_count = 0;
    let mut low_rating_count = 0;
    for event in events {
        let Some(declared) = types.get(&event.r#type) else { continue };
        let signal = if event.r#type == CANCELLATION_TYPE { 0.0 } else { declared.signal(event.value) };
        like_count += u64::from(signal > 0.0);
        dislike_count += u64::from(signal < 0.0);
        showing_count += u64::from(declared.meaning == FeedbackKind::Impression);
        low_rating_count += u64::from(signal < 0.0 && declared.is_conditional());
    }
    // A type such as `skip` is a dislike in the file's own words, whereas a value is one only by our reading.
    if doubt.is_none() && low_rating_count >= MIN_JUDGED_RATINGS && low_rating_count > 9 * like_count {
        let reason = "nearly all ratings would be dislikes, so they are probably amounts, or on another scale than the \
                      schema's; give them another type with --type";
        doubt = Some(DoubtfulReading { reason: reason.to_owned(), correction: None });
    }
    let event_count = events.len() as u64;
    let note = format!(
        "in the first {}: {}, {}, {}, {} without effect",
        pluralize(event_count, "event"),
        pluralize(like_count, "like"),
        pluralize(dislike_count, "dislike"),
        pluralize(showing_count, "showing"),
        format_count(event_count - like_count - dislike_count - showing_count)
    );
    ReadingCheck { note, doubt }
}

/// Returns the lowest or the highest value if it recurs, and lies off the scale that the others form.
fn find_unrated_marker(values: &[f32]) -> Option<f32> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f32::total_cmp);
    let runs: Vec<&[f32]> = sorted.chunk_by(|left, right| left == right).collect();
    let [lowest, second_lowest, .., second_highest, highest] = runs[..] else { return None };
    if highest.len() > 1 && (3.0..=100.0).contains(&second_highest[0]) && highest[0] > 5.0 * second_highest[0] {
        return Some(highest[0]);
    }
    if lowest.len() < 2 || lowest[0] > 0.0 || second_lowest[0] < 0.0 || highest[0] < 3.0 {
        return None;
    }
    // Some scales start at 0. It is a marker only if it outnumbers the next fifth of the scale by more than chance.
    let low_count = values.iter().filter(|value| **value > 0.0 && **value <= (highest[0] / 5.0).max(1.0)).count();
    let is_spike = lowest.len() > low_count + 4 * low_count.isqrt() + 2 && 20 * lowest.len() >= values.len();
    (lowest[0] < 0.0 || is_spike).then_some(lowest[0])
}

/// Returns false for an item that is known only by its id, as events create them.
fn is_described(item: &Item) -> bool {
    *item != Item::stub(item.item_id.clone())
}

/// Some values of a column that might hold the catalog's ids, with the options that would read it so.
#[derive(Clone, Debug)]
pub(crate) struct AlternativeIds {
    pub(crate) ids: Vec<String>,
    pub(crate) correction: ReadingCorrection,
}

/// A column of a table of items that may say in which store each row applies.
#[derive(Clone, Debug)]
pub(crate) struct SuspectedStores {
    /// The attribute that the column would become in the catalog.
    pub(crate) attribute: String,
    pub(crate) codes: BTreeSet<String>,
    /// The correction gives the opposite reading.
    pub(crate) is_read_as_stores: bool,
    pub(crate) correction: ReadingCorrection,
}

impl SuspectedStores {
    /// The rows of stores create no items, so a table none of whose items is known may be the catalog itself.
    fn check_as_stores(&self, probed_count: usize, found: &[Item]) -> ReadingCheck {
        let known_count = found.iter().filter(|item| is_described(item)).count();
        let note = format!("the catalog has {known_count} of {}", pluralize(probed_count as u64, "sampled item"));
        let doubt = (known_count == 0).then(|| DoubtfulReading {
            reason: format!("the rows would apply to single stores and add no item to the catalog, but {note}"),
            correction: Some(self.correction.clone()),
        });
        ReadingCheck { note, doubt }
    }

    /// Doubts the table if the catalog has most of its items, and from a source that did not name these stores.
    fn check_as_catalog(&self, probed_count: usize, found: &[Item]) -> ReadingCheck {
        let mut overwritten_count = 0;
        for item in found.iter().filter(|item| is_described(item)) {
            let has_store = item.attributes.get(&self.attribute).is_some_and(|code| self.codes.contains(code));
            overwritten_count += usize::from(!has_store);
        }
        let note = format!(
            "the catalog has {overwritten_count} of {} without this file's {}",
            pluralize(probed_count as u64, "sampled item"),
            shorten_quote(&self.attribute)
        );
        let doubt = (2 * overwritten_count > probed_count).then(|| DoubtfulReading {
            reason: format!("the rows seem to apply to single stores, but would replace the catalog's values: {note}"),
            correction: Some(self.correction.clone()),
        });
        ReadingCheck { note, doubt }
    }
}

/// The ids to look up, to learn whether events find their items, or whether the rows of stores would overwrite them.
/// Their number does not grow with the catalog.
#[derive(Clone, Debug)]
pub struct CatalogProbe {
    /// The item of each probed event or row.
    item_ids: Vec<String>,
    alternatives: Vec<AlternativeIds>,
    stores: Option<SuspectedStores>,
}

impl CatalogProbe {
    /// Spreads the probes evenly over the sampled events.
    pub fn new(events: &[&Event], plan: &ReadingPlan) -> CatalogProbe {
        let mut events = events.to_vec();
        // A history may reach back before the catalog, whereas what was shown must be in it.
        if plan.column_of(HISTORY_FIELD).is_some() && events.iter().any(|event| event.r#type == IMPRESSION_TYPE) {
            events.retain(|event| event.r#type == IMPRESSION_TYPE);
        }
        let count = events.len().min(PROBED_EVENTS);
        let item_ids = (0..count).map(|index| events[index * events.len() / count].item_id.clone()).collect();
        CatalogProbe { item_ids, alternatives: plan.alternative_ids.clone(), stores: None }
    }

    /// Probes the items of a table's first rows.
    pub(crate) fn for_stores<'a>(item_ids: impl Iterator<Item = &'a str>, stores: SuspectedStores) -> CatalogProbe {
        let item_ids: BTreeSet<String> = item_ids.take(PROBED_EVENTS).map(str::to_owned).collect();
        CatalogProbe { item_ids: Vec::from_iter(item_ids), alternatives: Vec::new(), stores: Some(stores) }
    }

    /// Returns the items of the probed events, which decide whether there is a doubt.
    pub fn item_ids(&self) -> BTreeSet<String> {
        self.item_ids.iter().cloned().collect()
    }

    /// Returns those ids and the values of other columns, which may give a correction. Some may be invalid.
    pub fn ids(&self) -> BTreeSet<String> {
        self.item_ids.iter().chain(self.alternatives.iter().flat_map(|other| &other.ids)).cloned().collect()
    }

    /// Judges the `found` items. `first_page` is the start of the catalog's listing.
    pub fn check(&self, found: &[Item], first_page: &[Item]) -> ReadingCheck {
        if let Some(stores) = &self.stores {
            if stores.is_read_as_stores {
                return stores.check_as_stores(self.item_ids.len(), found);
            }
            return stores.check_as_catalog(self.item_ids.len(), found);
        }
        let found: BTreeMap<&str, &Item> = found.iter().map(|item| (item.item_id.as_str(), item)).collect();
        let note = format!(
            "{} of {} find their item in the catalog",
            count_described(&self.item_ids, &found),
            pluralize(self.item_ids.len() as u64, "sampled event")
        );
        // An id that earlier events have used is no surprise, even if the catalog does not describe it.
        let distinct_ids: BTreeSet<&str> = self.item_ids.iter().map(String::as_str).collect();
        let known_count = distinct_ids.iter().filter(|id| found.contains_key(**id)).count();
        let catalog: Vec<&Item> = first_page.iter().filter(|item| is_described(item)).collect();
        if catalog.len().min(distinct_ids.len()) < MIN_COMPARED_ITEMS || 20 * known_count >= distinct_ids.len() {
            return ReadingCheck { note, doubt: None };
        }
        let reason = format!(
            "the events do not find their items: they have ids such as {:?}, and the catalog has ids such as {:?}",
            shorten_quote(&self.item_ids[0]),
            shorten_quote(catalog[0].item_id.as_str())
        );
        let matching = self.alternatives.iter().find(|other| 2 * count_described(&other.ids, &found) > other.ids.len());
        let correction = matching.map(|other| other.correction.clone());
        ReadingCheck { note, doubt: Some(DoubtfulReading { reason, correction }) }
    }
}

fn count_described(ids: &[String], found: &BTreeMap<&str, &Item>) -> usize {
    ids.iter().filter(|id| found.get(id.as_str()).is_some_and(|item| is_described(item))).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_values(event_type: &str, values: &[i16]) -> ReadingCheck {
        let mut events = Vec::new();
        for value in values.repeat(20) {
            events.push(Event { r#type: event_type.to_owned(), value: Some(f32::from(value)), ..Event::default() });
        }
        check_meaning(&Vec::from_iter(&events), &Schema::default())
    }

    #[test]
    fn a_value_off_the_scale_is_taken_for_not_rated() {
        for (values, marker) in [([-1, 4, 7, 10], -1.0), ([0, 3, 4, 5], 0.0), ([-9, 2, 10, 99], 99.0)] {
            assert_eq!(check_values("rating", &values).doubt.unwrap().correction.unwrap().unrated, Some(marker));
            assert_eq!(check_values("purchase", &values).doubt, None);
        }
    }

    #[test]
    fn impressions_and_old_histories_raise_no_doubt() {
        assert_eq!(check_values("impression", &[0; 10]).doubt, None);
        let shown = Event { item_id: "new".to_owned(), r#type: "impression".to_owned(), ..Event::default() };
        let earlier = Event { item_id: "old".to_owned(), r#type: "click".to_owned(), ..Event::default() };
        let plan = ReadingPlan::from_map(&[("history".to_owned(), "4".to_owned())]);
        assert_eq!(CatalogProbe::new(&[&shown, &earlier], &plan).item_ids, ["new"]);
    }

    #[test]
    fn usual_scales_raise_no_doubt() {
        let scales: [&[i16]; 5] = [&[0, 1], &[-1, 0, 1], &[-3, -1, 1, 3], &[0, 1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]];
        for values in scales {
            assert_eq!(check_values("rating", values).doubt, None, "{values:?}");
        }
    }

    #[test]
    fn dislikes_are_doubted_unless_the_file_calls_them_so() {
        let check = check_values("rating", &[1, 1, 1, 2, 3]);
        assert_eq!(check.note, "in the first 100 events: 0 likes, 100 dislikes, 0 showings, 0 without effect");
        assert!(check.doubt.is_some());
        assert_eq!(check_values("skip", &[1, 1, 1, 2, 3]).doubt, None);
    }
}
