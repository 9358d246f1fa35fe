//! Makes an event of the cells of its fields, whichever format they come from.

use crate::columns::EVENT_FIELDS;
use crate::escaping::unescape_csv_id;
use crate::json::{self, JsonObject};
use crate::numbers::NumberFormat;
use crate::outcome::parse_outcome;
use crate::parquet::unreadable_reason;
use crate::row::RejectReason;
use crate::table::is_missing;
use crate::time::{ParsedTime, TimePrecision, TimestampParser};
use docent_proto::v1::Event;
use serde_json::Value;
use std::collections::BTreeMap;

/// The indexes of those of the [`EVENT_FIELDS`] that readers treat specially.
pub(crate) const ITEM_ID: usize = 2;
pub(crate) const VALUE: usize = 4;
pub(crate) const OUTCOME: usize = 5;

/// In the context of an event that is not complete yet, this says that its time is a wall clock.
pub(crate) const LOCAL_TIME_MARK: &str = "docent.local_time";

/// What a record has for one field.
#[derive(Debug, Default)]
pub(crate) enum Cell<'a> {
    #[default]
    Absent,
    /// The trimmed text of a delimited file.
    Text(&'a str),
    /// A value of JSON or Parquet, which may be taken.
    Typed(&'a mut Value),
}

/// The cells of the [`EVENT_FIELDS`], in their order.
pub(crate) type EventCells<'a> = [Cell<'a>; EVENT_FIELDS.len()];

/// Returns the index of a field among the [`EVENT_FIELDS`].
pub(crate) fn field_index(field: &str) -> Option<usize> {
    EVENT_FIELDS.iter().position(|(name, _)| *name == field)
}

/// Returns the cells of an object whose keys are the names of fields.
pub(crate) fn object_cells(fields: &mut JsonObject) -> EventCells<'_> {
    let mut cells = EventCells::default();
    for (field, value) in fields {
        if let Some(index) = field_index(field) {
            cells[index] = Cell::Typed(value);
        }
    }
    cells
}

/// Converts the cells to their fields' types, except for the outcome. [`crate::row::check_event`] validates the result.
pub(crate) fn read_event(
    cells: &mut EventCells<'_>,
    numbers: NumberFormat,
    times: &TimestampParser,
) -> Result<Event, RejectReason> {
    let [event_id, user_id, item_id, kind, value, _, timestamp, session_id, recommendation_id, position, context] =
        cells;
    // A visitor is known only by their session.
    let session_id = session_id.take_id("session_id")?.unwrap_or_default();
    let user_id = user_id.take_id("user_id")?.or_else(|| (!session_id.is_empty()).then(String::new));
    let missing = |field: &str| RejectReason::for_field(field, format!("{field} is missing"));
    let time = timestamp.time(times).map_err(|message| RejectReason::for_field("timestamp", message))?;
    let mut context = context.context()?;
    if times.zone.is_some() && time.is_some_and(|time| !time.has_zone && time.precision != TimePrecision::Day) {
        context.insert(LOCAL_TIME_MARK.to_owned(), String::new());
    }
    Ok(Event {
        user_id: user_id.ok_or_else(|| missing("user_id"))?,
        event_id: event_id.take_id("event_id")?.unwrap_or_default(),
        item_id: item_id.take_id("item_id")?.ok_or_else(|| missing("item_id"))?,
        r#type: kind.take_id("type")?.unwrap_or_default(),
        value: value.number(numbers).map_err(|message| RejectReason::for_field("value", message))?,
        timestamp_ms: time.and_then(ParsedTime::ms_if_set),
        session_id,
        recommendation_id: recommendation_id.take_id("recommendation_id")?.unwrap_or_default(),
        position: position.position().map_err(|message| RejectReason::for_field("position", message))?,
        context,
        import: 0,
    })
}

impl Cell<'_> {
    /// Returns the text of a cell that has one, and otherwise its value. Null is an empty text.
    fn content(&self) -> Result<&str, &Value> {
        match self {
            Cell::Text(text) => Ok(text),
            Cell::Typed(Value::String(text)) => Ok(text.trim()),
            Cell::Absent | Cell::Typed(Value::Null) => Ok(""),
            Cell::Typed(other) => Err(other),
        }
    }

    fn take_id(&mut self, field: &str) -> Result<Option<String>, RejectReason> {
        match self {
            Cell::Text("") => Ok(Some(String::new())),
            Cell::Text(text) => Ok(Some(unescape_csv_id((*text).to_owned()))),
            Cell::Absent | Cell::Typed(Value::Null) => Ok(None),
            Cell::Typed(Value::String(text)) => Ok(Some(std::mem::take(text))),
            Cell::Typed(value) => json::read_id(field, value.take()).map(Some),
        }
    }

    /// Reads a number. A yes is 1, and a no is 0.
    pub(crate) fn number(&self, format: NumberFormat) -> Result<Option<f32>, String> {
        let number = match self.content() {
            Ok(text) if is_missing(text) && !text.eq_ignore_ascii_case("nan") => return Ok(None),
            Ok(text) => format.parse::<f32>(text).or_else(|problem| {
                parse_outcome(text).filter(|_| text.starts_with(char::is_alphabetic)).map(f32::from).ok_or(problem)
            })?,
            Err(Value::Bool(is_yes)) => f32::from(*is_yes),
            #[allow(clippy::cast_possible_truncation, reason = "values are f32; what becomes infinite is refused")]
            Err(value) => value.as_f64().ok_or_else(|| json::type_problem("a number", value))? as f32,
        };
        if number.is_finite() {
            Ok(Some(number))
        } else {
            Err("must be a finite number, but is out of range".to_owned())
        }
    }

    fn time(&self, parser: &TimestampParser) -> Result<Option<ParsedTime>, String> {
        match self.content() {
            Ok("") => Ok(None),
            Ok(text) => parser.parse_time(text).map(Some),
            Err(Value::Number(number)) if !parser.formats.is_empty() => {
                parser.parse_time(&number.to_string()).map(Some)
            }
            Err(value) => {
                let number =
                    value.as_f64().ok_or_else(|| json::type_problem("a time or a number since 1970", value))?;
                parser.parse_numeric(number).map(Some)
            }
        }
    }

    /// Data frames write 3 as 3.0.
    fn position(&self) -> Result<Option<u32>, String> {
        let position = match self.content() {
            Ok("") => return Ok(None),
            Ok(text) => text.strip_suffix(".0").unwrap_or(text).parse().ok(),
            Err(Value::Number(number)) => json::integer_digits(number).ok().and_then(|digits| digits.parse().ok()),
            Err(other) => return Err(json::type_problem("a whole number of 1 or more", other)),
        };
        position
            .map(Some)
            .ok_or_else(|| "is not a number in the supported range: a whole number of 1 or more".to_owned())
    }

    /// Tables often store JSON in a column of text.
    fn context(&self) -> Result<BTreeMap<String, String>, RejectReason> {
        let value = match self.content() {
            Ok("") => return Ok(BTreeMap::new()),
            Ok(text) => json::parse_value(text.as_bytes()).map_err(|reason| {
                RejectReason::for_field("context", format!("must be a JSON object, as an export writes it: {reason}"))
            })?,
            Err(value) => value.clone(),
        };
        match unreadable_reason(&value) {
            Some(reason) => Err(RejectReason::for_field("context", reason)),
            None => json::read_string_map("context", value),
        }
    }
}
