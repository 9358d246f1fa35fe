//! Reads the public datasets as events and metadata, and splits them into training and test sets.

use crate::dataset_dir;
use crate::quality::scoring::ItemsByUser;
use anyhow::{Context, Result, ensure};
use docent_chaos::corpus::{CorpusEvent, CorpusMetadata, seeded_random};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const AMAZON: &str = "amazon-grocery";
pub(crate) const BEAUTY: &str = "amazon-beauty";
pub(crate) const CITEULIKE: &str = "citeulike";
pub(crate) const DIGINETICA: &str = "diginetica";
pub(crate) const FOURSQUARE: &str = "foursquare-nyc";
pub(crate) const FRAPPE: &str = "frappe";
pub(crate) const GOWALLA: &str = "gowalla";
pub(crate) const MOVIELENS: &str = "ml-latest-small";
pub(crate) const ONLINE_RETAIL: &str = "online-retail";
pub(crate) const TA_FENG: &str = "ta-feng";
/// The name for data that the benchmark generates.
pub(crate) const GENERATED: &str = "generated";
pub(crate) const WITHOUT_IDS_PROTOCOL: [&str; 8] =
    [AMAZON, BEAUTY, DIGINETICA, FOURSQUARE, FRAPPE, GENERATED, ONLINE_RETAIL, TA_FENG];

/// The timestamp given to all events that have none. An import likewise gives such events a single time.
const UNTIMED_MS: i64 = 1_700_000_000_000;
const MAX_ATTRIBUTE_BYTES: usize = 2_048;

/// The training events and the test events.
pub(crate) type TrainTestEvents = (Vec<CorpusEvent>, Vec<CorpusEvent>);

/// Numbers textual ids from 0, in the order of their first occurrence.
#[derive(Debug, Default)]
pub(crate) struct IdNumbering(BTreeMap<String, u32>);

impl IdNumbering {
    pub(crate) fn number_of(&mut self, id: &str) -> u32 {
        let next_number = self.0.len() as u32;
        *self.0.entry(id.to_owned()).or_insert(next_number)
    }
}

pub(crate) fn read_text(dataset: &str, file: &str) -> Result<String> {
    let name = format!("{dataset}/{file}");
    std::fs::read_to_string(dataset_dir::require_path(&name)?).context(name)
}

/// Parses a date with an optional time of day in UTC, and returns milliseconds since 1970.
pub(crate) fn parse_utc_ms(text: &str) -> Result<i64> {
    let time: jiff::civil::DateTime = text.parse()?;
    Ok(jiff::tz::Offset::UTC.to_timestamp(time)?.as_millisecond())
}

/// Parses each line of a file, except the header of a CSV file.
pub(crate) fn parse_lines<T>(dataset: &str, file: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>> {
    let text = read_text(dataset, file)?;
    let lines = text.lines().skip(usize::from(file.ends_with(".csv")));
    lines.map(|line| parse(line.trim()).with_context(|| format!("{dataset}/{file}: cannot read {line:?}"))).collect()
}

/// Parses a line of numbers and returns the first number and the remaining ones.
pub(crate) fn parse_numbers(line: &str) -> Option<(u32, Vec<u32>)> {
    let mut numbers = line.split([' ', ',']).map(|word| word.parse().ok());
    Some((numbers.next()??, numbers.collect::<Option<_>>()?))
}

pub(crate) fn untimed_event(user: u32, item: u32) -> CorpusEvent {
    CorpusEvent::like(user, item, UNTIMED_MS)
}

/// Reads lines of a user and one or more items.
pub(crate) fn read_pairs(dataset: &str, file: &str) -> Result<Vec<CorpusEvent>> {
    let lines = parse_lines(dataset, file, parse_numbers)?.into_iter();
    Ok(lines.flat_map(|(user, items)| items.into_iter().map(move |item| untimed_event(user, item))).collect())
}

/// Reads lines `user, item, ..., seconds` in the file's order.
pub(crate) fn read_event_log(set: &str, file: &str) -> Result<Vec<CorpusEvent>> {
    parse_lines(set, file, |line| {
        let mut fields = line.split([',', '\t']);
        let event = untimed_event(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(CorpusEvent { time_ms: fields.next_back()?.parse::<i64>().ok()? * 1_000, ..event })
    })
}

/// Reads lines like [`read_event_log`], and sorts them by user and time. Ties keep the file's order.
pub(crate) fn read_timed_events(set: &str, file: &str) -> Result<Vec<CorpusEvent>> {
    let mut events = read_event_log(set, file)?;
    events.sort_by_key(|event| (event.user, event.time_ms));
    Ok(events)
}

/// Splits events that are sorted by user into one slice per user.
pub(crate) fn histories(events: &[CorpusEvent]) -> impl Iterator<Item = &[CorpusEvent]> {
    events.chunk_by(|a, b| a.user == b.user)
}

pub(crate) fn items_by_user(events: &[CorpusEvent]) -> ItemsByUser {
    let mut sets = ItemsByUser::new();
    for event in events {
        sets.entry(event.user).or_default().insert(event.item);
    }
    sets
}

/// Keeps each user's first event with each item.
pub(crate) fn without_repeats(mut events: Vec<CorpusEvent>) -> Vec<CorpusEvent> {
    let mut seen = BTreeSet::new();
    events.retain(|event| seen.insert((event.user, event.item)));
    events
}

/// Exchanges the items' ids by a fixed random permutation, so that their order carries no information.
pub(crate) fn shuffle_item_ids(events: &mut [CorpusEvent]) {
    let items: BTreeSet<u32> = events.iter().map(|event| event.item).collect();
    let mut shuffled: Vec<u32> = items.iter().copied().collect();
    shuffled.sort_by_cached_key(|item| seeded_random("item ids", item));
    let new_ids: BTreeMap<u32, u32> = items.into_iter().zip(shuffled).collect();
    for event in events {
        event.item = new_ids[&event.item];
    }
}

/// Spaces a user's simultaneous events one millisecond apart, so that the cluster preserves their order.
pub(crate) fn break_ties(events: &mut [CorpusEvent]) {
    let mut latest = BTreeMap::<u32, i64>::new();
    for event in events {
        event.time_ms = event.time_ms.max(latest.get(&event.user).map_or(0, |time| time + 1));
        latest.insert(event.user, event.time_ms);
    }
}

/// Splits each history into training and test events, at an index that the callback computes from the history. For
/// validation, the training events are split again in the same way.
pub(crate) fn split_histories(
    events: &[CorpusEvent],
    train_length: fn(&[CorpusEvent]) -> usize,
    is_validation: bool,
) -> TrainTestEvents {
    let (train, test): (Vec<&[CorpusEvent]>, Vec<&[CorpusEvent]>) =
        histories(events).map(|history| history.split_at(train_length(history))).unzip();
    if is_validation { split_histories(&train.concat(), train_length, false) } else { (train.concat(), test.concat()) }
}

/// Holds out one in `parts` events at random.
pub(crate) fn hold_out(events: Vec<CorpusEvent>, parts: u32, seed: &str) -> TrainTestEvents {
    events
        .into_iter()
        .partition(|event| !seeded_random(seed, (event.user, event.item, event.time_ms)).is_multiple_of(parts))
}

/// Joins as many tags as fit into an attribute.
pub(crate) fn join_tags<'a>(tags: impl Iterator<Item = &'a str>) -> String {
    let mut bytes = 0;
    let fitting = tags.filter(|tag| !tag.is_empty()).take_while(|tag| {
        bytes += tag.len() + 1;
        bytes <= MAX_ATTRIBUTE_BYTES + 1
    });
    fitting.collect::<Vec<_>>().join("|")
}

/// Reads the MovieLens ratings, sorted by user, time and item.
pub(crate) fn ratings() -> Result<Vec<CorpusEvent>> {
    let mut events = read_timed_events(MOVIELENS, "ratings.csv")?;
    events.sort_by_key(|event| (event.user, event.time_ms, event.item));
    Ok(events)
}

/// Splits MovieLens into each user's oldest 80 % of ratings and the rest.
pub(crate) fn movielens(is_validation: bool) -> Result<TrainTestEvents> {
    Ok(split_histories(&ratings()?, |history| history.len() * 4 / 5, is_validation))
}

/// Reads the movies' titles and genres. User-written tags are excluded, because some date from the test period.
pub(crate) fn movies() -> Result<CorpusMetadata> {
    let items = parse_lines(MOVIELENS, "movies.csv", |line| {
        let (id, rest) = line.split_once(',')?;
        let (title, genres) = rest.rsplit_once(',')?;
        let genres: Vec<&str> = genres.split('|').filter(|genre| *genre != "(no genres listed)").collect();
        Some((id.parse().ok()?, json!({ "title": title.trim_matches('"'), "categories": genres })))
    })?;
    Ok(CorpusMetadata { items: items.into_iter().collect(), ..CorpusMetadata::default() })
}

pub(crate) fn groceries() -> Result<CorpusMetadata> {
    let items = parse_lines(AMAZON, "item_meta.csv", |line| {
        let [id, category, complements, substitutes] = line.split('\t').collect::<Vec<_>>()[..] else { return None };
        let related = |list: &str| join_tags(list.split(['[', ']', ',', ' ']));
        let attributes = json!({ "r_complement": related(complements), "r_substitute": related(substitutes) });
        Some((id.parse().ok()?, json!({ "categories": [category], "attributes": attributes })))
    })?;
    let item_attributes = &[("r_complement", "tags"), ("r_substitute", "tags")];
    Ok(CorpusMetadata { items: items.into_iter().collect(), item_attributes, ..CorpusMetadata::default() })
}

/// Reads the published Foursquare split. For validation, the training set is split again in the same proportion.
pub(crate) fn foursquare(is_validation: bool) -> Result<TrainTestEvents> {
    let train = read_check_ins("train")?;
    if is_validation {
        return Ok(split_histories(&train, |history| history.len() * 7 / 10, false));
    }
    Ok((train, read_check_ins("test")?))
}

/// Reads Foursquare's `train` or `test` check-ins, whose timestamps are in a separate file.
fn read_check_ins(part: &str) -> Result<Vec<CorpusEvent>> {
    let mut events = read_pairs(FOURSQUARE, &format!("{part}.txt"))?;
    let times_by_user = parse_lines(FOURSQUARE, &format!("time_{part}.txt"), parse_numbers)?;
    let times: Vec<u32> = times_by_user.into_iter().flat_map(|(_, times)| times).collect();
    ensure!(times.len() == events.len(), "{part}.txt and time_{part}.txt differ in length");

    for (event, time_s) in events.iter_mut().zip(times) {
        event.time_ms = i64::from(time_s) * 1_000;
    }
    break_ties(&mut events);
    Ok(events)
}

pub(crate) fn venues() -> Result<CorpusMetadata> {
    let categories: BTreeMap<_, _> = parse_lines(FOURSQUARE, "cat.txt", parse_numbers)?.into_iter().collect();
    let items = parse_lines(FOURSQUARE, "location.txt", |line| {
        let (id, place) = line.split_once(' ')?;
        let id: u32 = id.parse().ok()?;
        let categories: Vec<String> = categories.get(&id).into_iter().flatten().map(u32::to_string).collect();
        Some((id, json!({ "categories": categories, "attributes": { "place": place.replace(' ', ",") } })))
    })?;
    Ok(CorpusMetadata {
        items: items.into_iter().collect(),
        item_attributes: &[("place", "place")],
        ..CorpusMetadata::default()
    })
}

/// Reads Frappe and holds out a random fifth of the rows. The columns `cost` and `cnt` are not used as context, because
/// they describe the app that was used.
pub(crate) fn frappe(is_validation: bool) -> Result<TrainTestEvents> {
    const COLUMNS: [(&str, usize); 7] = [
        ("daytime", 3),
        ("weekday", 4),
        ("isweekend", 5),
        ("homework", 6),
        ("weather", 8),
        ("country", 9),
        ("city", 10),
    ];
    let mut events = parse_lines(FRAPPE, "frappe.csv", |line| {
        let fields: [&str; 11] = line.split(',').collect::<Vec<_>>().try_into().ok()?;
        let context = COLUMNS.map(|(key, column)| (key, fields[column].to_owned())).to_vec();
        Some(CorpusEvent { context, ..untimed_event(fields[0].parse().ok()?, fields[1].parse().ok()?) })
    })?;
    // With equal timestamps, a user's rows for the same app could be mistaken for duplicates.
    break_ties(&mut events);
    let (train, test) = hold_out(events, 5, "test");
    Ok(if is_validation { hold_out(train, 5, "validation") } else { (train, test) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_stays_within_the_training_part() {
        let splits: [fn(bool) -> Result<TrainTestEvents>; 3] = [movielens, foursquare, frappe];
        let named = [MOVIELENS, FOURSQUARE, FRAPPE].into_iter().zip(splits);
        for (name, split) in named.filter(|(name, _)| dataset_dir::find_path(name).is_some()) {
            let keys =
                |events: Vec<CorpusEvent>| events.iter().map(|e| (e.user, e.item, e.time_ms)).collect::<BTreeSet<_>>();
            let [train, test] = <[_; 2]>::from(split(false).unwrap()).map(keys);
            let [inner, held_out] = <[_; 2]>::from(split(true).unwrap()).map(keys);
            assert!(!test.is_empty() && !held_out.is_empty(), "{name}");
            assert!(inner.is_disjoint(&held_out) && &inner | &held_out == train, "{name}");
        }
    }

    #[test]
    fn long_tag_lists_are_truncated_at_a_tag_boundary() {
        assert_eq!(join_tags(std::iter::repeat_n("ab", 1_000)).len(), MAX_ATTRIBUTE_BYTES);
        assert_eq!(join_tags(["", "a", "", "b"].into_iter()), "a|b");
    }
}
