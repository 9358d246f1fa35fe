//! Reads the messages of a stream that hold order lines, each as a file of one line.

use super::{CatalogMatcher, OrderRowSource, ReadOrder};
use crate::change_records::{self, is_change_record};
use crate::csv::CsvDialect;
use crate::detection::{ReadingPlan, TableSample};
use crate::error::Result;
use crate::events::EventDefaults;
use crate::file::InputFile;
use crate::json::JsonObject;
use crate::object_mapper::ObjectMapper;
use crate::row::{ImportSource, RejectReason};
use docent_api::uploads::UploadFormat;
use docent_types::order::Extent;
use docent_types::schema::orders::OrderSettings;
use serde_json::Value;

const SHARE_DOUBT: &str = "one line does not show its share of the order's discount or total; under [order_amounts] in \
                           the schema, ignore that key or give it the meaning of a line's amount";

/// Recognizes order lines by their keys and not by their values, so that all states of a line are read alike.
pub(crate) struct OrderMessageReader {
    mapper: ObjectMapper,
    /// Whether the map has a field of orders. Otherwise only change records can be order lines.
    is_mapped: bool,
    /// The latest row without its values, from which `plan` was made.
    shape: JsonObject,
    plan: ReadingPlan,
    /// Set if a message was left out, because its status or an amount has no meaning yet.
    pub(crate) has_held_order: bool,
}

impl OrderMessageReader {
    pub(crate) fn new(mapper: ObjectMapper) -> OrderMessageReader {
        let is_mapped = super::maps_orders(&mapper.map);
        OrderMessageReader {
            mapper,
            is_mapped,
            shape: JsonObject::new(),
            plan: ReadingPlan::default(),
            has_held_order: false,
        }
    }

    /// Returns the partial orders of a message, or `None` if it is no order line. `message_ms` is the time of an
    /// undated line.
    ///
    /// # Errors
    /// The message lacks a key that is mapped or needed.
    pub(crate) fn read(
        &mut self,
        object: &JsonObject,
        message_ms: i64,
        defaults: &EventDefaults,
        settings: &OrderSettings,
    ) -> Result<Option<Vec<Result<ReadOrder, RejectReason>>>> {
        if is_change_record(object) {
            // The record is read again below or as a plain event, and its warnings must count once.
            let silent = ObjectMapper { map: self.mapper.map.clone(), ..ObjectMapper::default() };
            let Ok(change) = change_records::read_row(object, &silent) else { return Ok(None) };
            self.update_plan(&change.row, change.mapper.map, defaults)?;
        } else if self.is_mapped {
            self.update_plan(object, self.mapper.map.clone(), defaults)?;
        } else {
            return Ok(None);
        }
        if !self.plan.has_orders() {
            return Ok(None);
        }
        let input = self.plan.input(to_input(object, message_ms)?);
        let dialect = self.plan.dialect(&CsvDialect::default());
        let mut source =
            OrderRowSource::open(input, &dialect, UploadFormat::Jsonl, &self.plan, defaults.clone(), settings)?;
        let mut rows = Vec::new();
        while let Some(row) = source.next_row()? {
            match row.record {
                Ok(row) => rows.push(row),
                Err(reason) => return Ok(Some(vec![Err(reason)])),
            }
        }
        let warnings = source.warnings();
        let mut assembler = source.into_assembler();
        assembler.extent = Extent::Partial;
        let orders: Vec<_> =
            assembler.assemble(rows, &CatalogMatcher::default()).into_iter().map(|row| row.record).collect();
        // One line cannot be compared with the totals of its order, so the other questions of a file are not asked.
        let has_list_of_lines = object.values().any(Value::is_array);
        let doubt = match orders.iter().flatten().flat_map(ReadOrder::unknown_statuses).next() {
            Some(status) => Some(format!(
                "the status {status:?} may or may not be a sale; give its meaning under [order_statuses] in the schema"
            )),
            None => (assembler.has_unconfirmed_spread && !has_list_of_lines).then(|| SHARE_DOUBT.to_owned()),
        };
        if let Some(doubt) = doubt {
            self.mapper.warnings.record(format!("the order is held back, because {doubt}"));
            self.has_held_order = true;
            return Ok(Some(Vec::new()));
        }
        self.mapper.warnings.record_all(warnings.counts());
        Ok(Some(orders))
    }

    fn update_plan(&mut self, row: &JsonObject, map: Vec<(String, String)>, defaults: &EventDefaults) -> Result<()> {
        let mut shape = JsonObject::new();
        for (key, value) in row {
            let is_nested = value.is_object() || value.is_array();
            shape.insert(key.clone(), if is_nested { Value::Array(Vec::new()) } else { Value::Null });
        }
        if shape == self.shape {
            return Ok(());
        }
        // Only the values of many rows could tell whether `type` is that of an event or of a product.
        self.plan = if !self.is_mapped && shape.keys().any(|key| key.eq_ignore_ascii_case("type")) {
            ReadingPlan::default()
        } else {
            let dialect = CsvDialect { map, ..CsvDialect::default() };
            TableSample::read(&to_input(&shape, 0)?, &dialect, UploadFormat::Jsonl)?.plan_events(defaults)
        };
        self.shape = shape;
        Ok(())
    }
}

fn to_input(object: &JsonObject, modified_ms: i64) -> Result<InputFile> {
    InputFile::from_chunk("the record", modified_ms, Value::Object(object.clone()).to_string().into(), true)
}
