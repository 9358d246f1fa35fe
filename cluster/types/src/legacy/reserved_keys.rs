//! The keys of a context under which format 35 keeps an event's origin and what it says about an order.
//!
//! Importers and exports speak these keys too, so the gateway reads them when an event arrives, and writes them again
//! when a client reads it. A value that Docent would spell differently also stays in the context, so that the client
//! gets its own text back and replicas of format 35 store the same bytes.

use crate::connector_mark::ConnectorMark;
use crate::event::{Event, EventKind};
use crate::event_record::EventRecord;
use crate::event_source::{BROWSER_SOURCE, BrowserMark, Origin};
use crate::line_marks::LineMarks;
use crate::order_line::{OrderLine, OrderSource, Removal, Revision};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// See [`Origin::browser`]. No client may use this key, and it sorts before all others.
pub const BROWSER_MARK_KEY: &str = "";
/// See [`Origin::later_imports`]. Clients neither see nor set this entry.
pub const LATER_IMPORTS_KEY: &str = "docent.later_imports";
/// See [`Origin::is_undated`].
pub const UNDATED_KEY: &str = "undated";
/// See [`OrderLine::revision`]. The value is a time in milliseconds since 1970, a connector's mark, or empty.
pub const REVISION_KEY: &str = "docent.revision";
/// See [`OrderLine::removal`].
pub const REMOVED_KEY: &str = "docent.removed";
/// The value of [`REMOVED_KEY`] for [`Removal::MovedToOtherUser`].
pub const MOVED_TO_OTHER_USER: &str = "moved";
/// See [`OrderLine::ordered_ms`].
pub const ORDERED_MS_KEY: &str = "docent.ordered_ms";
/// See [`OrderLine::product`].
pub const PRODUCT_KEY: &str = "docent.product";
/// See [`OrderLine::lacks_product_id`].
pub const NO_PRODUCT_ID_KEY: &str = "docent.no_product_id";
/// See [`OrderLine::marks`]. The value is up to four hexadecimal numbers, separated by commas.
pub const MARKS_KEY: &str = "docent.line";

/// See [`OrderLine::source`].
pub const ORDER_SOURCE_KEY: &str = "docent.order_source";
/// See [`OrderLine::store`].
pub const STORE_KEY: &str = "docent.store";
/// See [`OrderLine::order_session`]. Clients neither see nor set this entry.
pub const ORDER_SESSION_KEY: &str = "docent.order_session";
/// The script tag's id of the visitor who placed a customer's order. The gateway merges the two, and stores no entry.
pub const VISITOR_KEY: &str = "docent.visitor";

/// The keys that have a field, in the order of a context.
const KEYS: [&str; 12] = [
    BROWSER_MARK_KEY,
    LATER_IMPORTS_KEY,
    MARKS_KEY,
    NO_PRODUCT_ID_KEY,
    ORDER_SESSION_KEY,
    ORDER_SOURCE_KEY,
    ORDERED_MS_KEY,
    PRODUCT_KEY,
    REMOVED_KEY,
    REVISION_KEY,
    STORE_KEY,
    UNDATED_KEY,
];

/// The values of [`ORDER_SOURCE_KEY`], in the order of [`OrderSource::STATED`].
const SOURCE_NAMES: [&str; 6] = ["store,line_id", "line_id", "event_id", "merged_event_id", "store", "collector"];

/// The value of a browser's mark consists of these flags in this order, and the time of arrival. Each is optional.
const DISLIKE_FLAG: &str = "-";
const LISTED_FLAG: &str = "+";

/// Returns true for a key that says nothing about the user's situation.
pub fn is_reserved_key(key: &str) -> bool {
    KEYS.contains(&key)
}

pub(super) fn parse_browser_mark(text: &str) -> BrowserMark {
    BrowserMark {
        is_dislike: text.starts_with(DISLIKE_FLAG),
        is_listed: text.contains(LISTED_FLAG),
        arrival_ms: text.trim_start_matches(['-', '+']).parse().ok(),
    }
}

pub(super) fn format_browser_mark(mark: BrowserMark) -> String {
    let dislike = if mark.is_dislike { DISLIKE_FLAG } else { "" };
    let listed = if mark.is_listed { LISTED_FLAG } else { "" };
    [dislike, listed, &mark.arrival_ms.map(|time_ms| time_ms.to_string()).unwrap_or_default()].concat()
}

fn parse_revision(text: &str) -> Revision {
    let connector_mark = text.split_once('@').and_then(|(connector_id, line_key)| {
        let connector_id = u64::from_str_radix(connector_id, 16).ok()?;
        Some(ConnectorMark { connector_id, line_key: u64::from_str_radix(line_key, 16).ok()? })
    });
    match connector_mark {
        Some(mark) => Revision::Connector(mark),
        None => text.parse().map_or(Revision::Unknown, Revision::At),
    }
}

fn format_revision(revision: Revision) -> String {
    match revision {
        Revision::Unknown => String::new(),
        Revision::At(time_ms) => time_ms.to_string(),
        Revision::Connector(mark) => format!("{:x}@{:x}", mark.connector_id, mark.line_key),
    }
}

fn parse_marks(text: &str) -> LineMarks {
    let mut numbers = text.split(',').map(|number| u64::from_str_radix(number, 16).ok().map(|number| number as i64));
    LineMarks::from_numbers(std::array::from_fn(|_| numbers.next().flatten()))
}

fn format_marks(marks: LineMarks) -> String {
    let numbers = marks.to_numbers().map(|number| number.map(|number| format!("{number:x}")).unwrap_or_default());
    numbers.join(",").trim_end_matches(',').to_owned()
}

/// The fields that the reserved keys stand for.
#[derive(Default)]
pub(super) struct ReservedFields<'a> {
    pub(super) origin: Origin,
    pub(super) line: OrderLine<&'a str>,
}

impl<'a> ReservedFields<'a> {
    fn of(record: &EventRecord<'a>) -> ReservedFields<'a> {
        ReservedFields { origin: record.origin, line: record.order().cloned().unwrap_or_default() }
    }

    /// Reads an entry. Returns true if the fields can give it back, so that it need not stay in the context.
    pub(super) fn read(&mut self, key: &str, value: &'a str) -> bool {
        let ReservedFields { origin, line } = self;
        match key {
            BROWSER_MARK_KEY => origin.browser = Some(parse_browser_mark(value)),
            LATER_IMPORTS_KEY => origin.later_imports = value.split(',').filter_map(|text| text.parse().ok()).collect(),
            UNDATED_KEY => origin.is_undated = true,
            REVISION_KEY => line.revision = Some(parse_revision(value)),
            REMOVED_KEY if value == MOVED_TO_OTHER_USER => line.removal = Some(Removal::MovedToOtherUser),
            REMOVED_KEY => line.removal = Some(Removal::Deleted),
            ORDERED_MS_KEY => line.ordered_ms = value.parse().ok(),
            PRODUCT_KEY => line.product = Some(value),
            NO_PRODUCT_ID_KEY => line.lacks_product_id = true,
            ORDER_SOURCE_KEY => {
                line.source = SOURCE_NAMES.iter().position(|name| *name == value).map(|at| OrderSource::STATED[at]);
            }
            MARKS_KEY => line.marks = parse_marks(value),
            STORE_KEY => line.store = Some(value),
            ORDER_SESSION_KEY => line.order_session = Some(value),
            _ => return false,
        }
        self.value(key).is_some_and(|own_value| own_value == value)
    }

    /// Returns the value that Docent writes under a key.
    fn value(&self, key: &str) -> Option<Cow<'a, str>> {
        let ReservedFields { origin, line } = self;
        match key {
            BROWSER_MARK_KEY => origin.browser.map(|mark| format_browser_mark(mark).into()),
            LATER_IMPORTS_KEY => {
                let numbers = Vec::from_iter(origin.later_imports.as_slice().iter().map(u32::to_string));
                (!numbers.is_empty()).then(|| numbers.join(",").into())
            }
            UNDATED_KEY => origin.is_undated.then_some("1".into()),
            REVISION_KEY => line.revision.map(|revision| format_revision(revision).into()),
            REMOVED_KEY => line.removal.map(|removal| match removal {
                Removal::Deleted => "".into(),
                Removal::MovedToOtherUser => MOVED_TO_OTHER_USER.into(),
            }),
            ORDERED_MS_KEY => line.ordered_ms.map(|time_ms| time_ms.to_string().into()),
            PRODUCT_KEY => line.product.map(Into::into),
            NO_PRODUCT_ID_KEY => line.lacks_product_id.then_some("1".into()),
            ORDER_SOURCE_KEY => line.source.and_then(source_name).map(Into::into),
            MARKS_KEY => (line.marks != LineMarks::default()).then(|| format_marks(line.marks).into()),
            STORE_KEY => line.store.map(Into::into),
            ORDER_SESSION_KEY => line.order_session.map(Into::into),
            _ => None,
        }
    }

    /// Returns false for a client's spelling of a value that the field no longer has.
    fn agrees_with(&self, key: &str, value: &str) -> bool {
        let mut spelled = ReservedFields::default();
        spelled.read(key, value);
        spelled.value(key).as_deref() == self.value(key).as_deref()
    }
}

fn source_name(source: OrderSource) -> Option<&'static str> {
    OrderSource::STATED.iter().position(|stated| *stated == source).map(|at| SOURCE_NAMES[at])
}

/// Returns the context with the entries for the record's origin and order line, sorted by key.
pub(super) fn flat_context<'a>(record: &EventRecord<'a>) -> Vec<(&'a str, Cow<'a, str>)> {
    let fields = ReservedFields::of(record);
    let kept =
        record.context.iter().filter(|(key, value)| fields.value(key).is_none() || fields.agrees_with(key, value));
    let mut context = Vec::from_iter(kept.map(|&(key, value)| (key, Cow::Borrowed(value))));
    if (Origin { is_dated_on_arrival: false, ..record.origin }) == Origin::default() && record.order().is_none() {
        return context;
    }
    for key in KEYS {
        if let Some(value) = fields.value(key)
            && let Err(index) = context.binary_search_by_key(&key, |(other_key, _)| *other_key)
        {
            context.insert(index, (key, value));
        }
    }
    context
}

/// Returns the length of the keys and values that the context of an event has in format 35.
pub fn context_bytes(event: &EventRecord<'_>) -> usize {
    flat_context(event).iter().map(|(key, value)| key.len() + value.len()).sum()
}

/// Removes a client's spellings of values that the record's fields no longer have.
pub fn drop_outdated_spellings(record: &mut EventRecord<'_>) {
    let fields = ReservedFields::of(record);
    record.context.retain(|(key, value)| fields.agrees_with(key, value));
}

/// Returns true if the record's revision is one that says nothing, and not a text that Docent cannot read.
pub fn has_empty_revision(record: &EventRecord<'_>) -> bool {
    record.order().and_then(|line| line.revision) == Some(Revision::Unknown)
        && record.context_value(REVISION_KEY).is_none()
}

impl Event {
    /// Moves the reserved entries of the context into the event's origin and kind.
    pub fn read_reserved_keys(&mut self) {
        if !self.context.keys().any(|key| is_reserved_key(key)) {
            return;
        }
        let line = self.kind.order().map(|line| line.map_texts(String::as_str)).unwrap_or_default();
        let mut fields = ReservedFields { origin: self.origin, line };
        let mut read_keys = Vec::new();
        for key in KEYS {
            if self.context.get(key).is_some_and(|value| fields.read(key, value)) {
                read_keys.push(key);
            }
        }
        self.origin = fields.origin;
        let line = fields.line.map_texts(|&text| text.to_owned());
        if !line.is_empty() {
            self.kind = EventKind::Order(Box::new(line));
        }
        self.context.retain(|key, _| !read_keys.contains(&key.as_str()));
    }

    /// Replaces the origin and the order line of a single event by the entries that clients see.
    pub fn present_source(&mut self) {
        if self.origin == Origin::default() && self.kind == EventKind::Action {
            return;
        }
        let context = client_context(&EventRecord::from(&*self));
        self.context = context.into_iter().map(|(key, value)| (key.to_owned(), value.into_owned())).collect();
        self.origin = Origin::default();
        self.kind = EventKind::Action;
    }
}

/// Returns the context of a single event as clients see it, sorted by key.
pub fn client_context<'a>(event: &EventRecord<'a>) -> Vec<(&'a str, Cow<'a, str>)> {
    let mut shown =
        EventRecord { origin: Origin { is_undated: event.origin.is_undated, ..Origin::default() }, ..event.clone() };
    shown.kind.change_order(|line| {
        line.order_session = None;
        // A cluster that imports the event settles its order again.
        line.marks.standing = None;
        // A connector's mark is a hash of plain ids, which a pseudonymous export must not have.
        if matches!(line.revision, Some(Revision::Connector(_))) {
            line.revision = Some(Revision::Unknown);
        }
    });
    let mut context = flat_context(&shown);
    context.retain(|(key, _)| ![BROWSER_MARK_KEY, LATER_IMPORTS_KEY].contains(key));
    if event.is_from_browser() {
        let (key, value) = BROWSER_SOURCE;
        context.retain(|(other_key, _)| *other_key != key);
        context.insert(context.partition_point(|(other_key, _)| *other_key < key), (key, value.into()));
    }
    context
}

impl ConnectorMark {
    /// Returns the mark in the context of an event that a connector sends, if it has one.
    pub fn read(context: &BTreeMap<String, String>) -> Option<ConnectorMark> {
        parse_revision(context.get(REVISION_KEY)?).connector_mark()
    }

    /// Puts the mark into the context of a line's state.
    pub fn write(self, context: &mut BTreeMap<String, String>) {
        context.insert(REVISION_KEY.to_owned(), format_revision(Revision::Connector(self)));
    }
}

impl OrderSource {
    /// Returns the entry that an event's context needs to be recognized as one of this source.
    pub fn context_entry(self) -> Option<(String, String)> {
        Some((ORDER_SOURCE_KEY.to_owned(), source_name(self)?.to_owned()))
    }
}

/// Like [`Event::line_time_ms`], for an event that a connector sends.
pub fn line_time_ms(context: &BTreeMap<String, String>, timestamp_ms: i64) -> i64 {
    if context.contains_key(UNDATED_KEY) {
        return 0;
    }
    context.get(ORDERED_MS_KEY).and_then(|text| text.parse().ok()).unwrap_or(timestamp_ms)
}
