//! Turns the message of an order into a validated [`Order`] whose ids are pseudonyms.

use crate::data::events::convert::DROPPED_KEYS;
use crate::gateway::Gateway;
use crate::identity::pseudonyms::{IdTranslator, for_field};
use crate::routing::metadata_view::MetadataView;
use docent_proto::convert::absent_if_empty;
use docent_proto::convert::order::{DATE_ONLY, LOCAL_TIME, UNKNOWN_TIME, parse_extent, parse_status};
use docent_proto::v1;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::connector_mark::ConnectorMark;
use docent_types::currency::CurrencyCode;
use docent_types::event::{validate_attributes, validate_name, validate_position, validate_timestamp};
use docent_types::event_source::BROWSER_SOURCE;
use docent_types::experiment::SESSION_IS_ORDER;
use docent_types::guest::is_placeholder_id;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::legacy::reserved_keys::is_reserved_key;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::order::{Extent, Line, LineKey, Order, OrderStatus, OrderTime, Refund};
use docent_types::order_line::{LINE_ID_PREFIX, REFUND_ID_KEY};
use docent_types::packed_impressions::to_stored_id;
use docent_types::schema::Schema;
use docent_types::schema::orders::find_time_zone;
use docent_types::{DAY_MS, Error, EventId, ItemId, Result};
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The hexadecimal digits of the hash in a derived id.
const DERIVED_ID_DIGITS: usize = 32;

/// Converts the orders of one batch.
pub(super) struct OrderConverter<'a> {
    view: &'a MetadataView,
    ids: IdTranslator,
    schema: Arc<Schema>,
    zone: Option<TimeZone>,
    now_ms: i64,
}

/// What the lines and refunds of one order share.
struct OrderScope<'a> {
    order_id: &'a str,
    store: &'a str,
    connector_id: u64,
    /// How often each derived id has occurred, so that two lines of one product are two.
    uses_by_hash: BTreeMap<[u8; 32], u32>,
}

impl OrderScope<'_> {
    /// Returns an id that each reading of the order gives to this line or refund. A merge does not change it.
    fn derive_id(&mut self, parts: [&str; 3]) -> Result<String> {
        if self.order_id.is_empty() {
            return Err(Error::invalid(
                "event_id",
                "the order has no order_id; send one, or an event_id for each line",
            ));
        }
        let mut hasher = blake3::Hasher::new();
        for part in [self.order_id, self.store].iter().chain(&parts) {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part.as_bytes());
        }
        let hash = hasher.finalize();
        let uses = self.uses_by_hash.entry(*hash.as_bytes()).or_default();
        *uses += 1;
        Ok(format!("{LINE_ID_PREFIX}{}.{uses}", &hash.to_hex()[..DERIVED_ID_DIGITS]))
    }

    fn connector_mark(&self, line_key: u64) -> Option<ConnectorMark> {
        (self.connector_id != 0).then_some(ConnectorMark { connector_id: self.connector_id, line_key })
    }
}

impl<'a> OrderConverter<'a> {
    pub(super) fn new(gateway: &Gateway, view: &'a MetadataView, now_ms: i64) -> Result<OrderConverter<'a>> {
        let schema = gateway.current_schema();
        let zone = schema.time_zone().map(find_time_zone).transpose()?;
        Ok(OrderConverter { view, ids: gateway.id_translator(), schema, zone, now_ms })
    }

    /// Returns true if the order names one person.
    pub(super) fn has_customer(&self, order: &v1::Order) -> bool {
        !order.user_id.is_empty()
            && !order.user_id.starts_with(SESSION_USER_PREFIX)
            && !self.schema.is_guest_id(&order.user_id)
    }

    pub(super) fn convert(&mut self, mut input: v1::Order) -> Result<Order> {
        let owner = self.ids.identify_user(&self.plain_owner(&input)?)?;
        let extent = parse_extent(&input.extent)?;
        let status = parse_status(&input.status, OrderStatus::Sale)?;
        if status == OrderStatus::Sale && input.lines.is_empty() && input.refunds.is_empty() {
            return Err(Error::invalid("lines", "the order has no lines; to delete it, send the status removed"));
        }
        // Without lines, it could only delete those that are stored.
        let extent = if input.lines.is_empty() && status != OrderStatus::Removed { Extent::Partial } else { extent };
        let time = self.convert_time(&input, extent)?;
        let number = match input.order_id.as_str() {
            "" => None,
            named => Some(self.ids.pseudonymize_session_id(named).map_err(|error| for_field(error, "order_id"))?),
        };
        let currency = match input.currency.as_str() {
            "" => None,
            text => Some(
                CurrencyCode::parse(text)
                    .ok_or_else(|| Error::invalid("currency", "currency must be a code such as EUR"))?,
            ),
        };
        if !input.event_type.is_empty() {
            validate_name("event_type", &input.event_type)?;
        }

        let mut scope = OrderScope {
            order_id: &input.order_id,
            store: &input.store,
            connector_id: input.connector_id,
            uses_by_hash: BTreeMap::new(),
        };
        let mut lines = Vec::with_capacity(input.lines.len());
        for (index, line) in input.lines.drain(..).enumerate() {
            let line = self.convert_line(line, &mut scope);
            lines.push(line.map_err(|error| error.with_field_prefix(&format!("lines[{index}]")))?);
        }
        let mut refunds = Vec::with_capacity(input.refunds.len());
        for (index, refund) in input.refunds.drain(..).enumerate() {
            let refund = self.convert_refund(refund, &mut scope);
            refunds.push(refund.map_err(|error| error.with_field_prefix(&format!("refunds[{index}]")))?);
        }
        Ok(Order {
            owner,
            number: number.map(|number| number.to_string()),
            store: check_text("store", input.store)?,
            time,
            status,
            reversed_ms: self.check_time("reversed_at", input.reversed_ms)?,
            currency: currency.map(|currency| currency.as_str().to_owned()),
            lines,
            refunds,
            extent,
            changed_ms: self.check_time("updated_at", input.changed_ms)?,
            is_report: input.is_report,
            feed: u16::try_from(input.feed).map_err(|_| Error::invalid("feed", "feed must be below 65,536"))?,
            event_type: absent_if_empty(input.event_type),
            import: (input.import != 0).then_some(input.import),
        })
    }

    /// An order without a customer is its visitor's, or else that of a guest who is named after it.
    fn plain_owner(&self, order: &v1::Order) -> Result<String> {
        if !self.has_customer(order) && !order.visitor_id.is_empty() {
            return Ok(format!("{VISITOR_ID_PREFIX}{}", order.visitor_id));
        }
        if !order.user_id.is_empty() && !self.schema.is_guest_id(&order.user_id) {
            return Ok(order.user_id.clone());
        }
        let line_ids = order.lines.iter().map(|line| &line.event_id);
        let refund_ids = order.refunds.iter().map(|refund| &refund.event_id);
        let mut names = std::iter::once(&order.order_id).chain(line_ids).chain(refund_ids);
        match names.find(|name| !name.is_empty() && !is_placeholder_id(name)) {
            Some(name) => Ok(format!("{SESSION_USER_PREFIX}{name}")),
            None => Err(Error::invalid("order_id", "the order has neither a customer nor an order_id")),
        }
    }

    fn convert_time(&self, order: &v1::Order, extent: Extent) -> Result<OrderTime> {
        let Some(time_ms) = self.check_time("timestamp", order.time_ms)? else {
            if extent != Extent::Partial && !order.lines.is_empty() {
                return Err(Error::invalid("timestamp", "a whole order needs the time at which it was placed"));
            }
            return Ok(OrderTime::Unknown(order.changed_ms.unwrap_or(self.now_ms)));
        };
        match order.time_kind.as_str() {
            "" => Ok(OrderTime::Exact(time_ms)),
            LOCAL_TIME => {
                let time = OrderTime::Local { wall_ms: time_ms, offset_minutes: 0 };
                let time = self.zone.as_ref().map_or(time, |zone| time.in_zone(zone));
                self.check_time("timestamp", Some(time.timestamp_ms())).map(|_| time)
            }
            DATE_ONLY => Ok(OrderTime::Date(time_ms - time_ms % DAY_MS)),
            UNKNOWN_TIME => Ok(OrderTime::Unknown(time_ms)),
            _ => Err(Error::invalid("time_kind", "time_kind must be empty, local, date or unknown")),
        }
    }

    fn convert_line(&mut self, line: v1::OrderLine, scope: &mut OrderScope<'_>) -> Result<Line> {
        validate_position(line.position)?;
        let key = line_key(&line.event_id, &line.line_id);
        let event_id = match absent_if_empty(line.event_id) {
            Some(event_id) => event_id,
            None if key == LineKey::LineId => scope.derive_id(["line", &line.line_id, ""])?,
            None => scope.derive_id(["line", "", &line.item_id])?,
        };
        let recommendation_id = check_text("recommendation_id", line.recommendation_id)?;
        Ok(Line {
            event_id: self.pseudonymize(&event_id)?,
            key,
            item_id: ItemId::new(line.item_id)?,
            product: check_text("product", line.product)?,
            lacks_product_id: line.lacks_product_id,
            quantity: check_number("quantity", line.quantity)?.unwrap_or(1.0),
            paid: check_number("paid", line.paid)?,
            is_unchosen: line.is_unchosen,
            status: parse_status(&line.status, OrderStatus::Sale)?,
            reversed_ms: self.check_time("reversed_at", line.reversed_ms)?,
            recommendation_id: recommendation_id.filter(|id| !self.view.has_foreign_mark(id)),
            position: line.position,
            context: check_context(line.context)?,
            connector_mark: scope.connector_mark(line.connector_key),
        })
    }

    fn convert_refund(&mut self, mut refund: v1::OrderRefund, scope: &mut OrderScope<'_>) -> Result<Refund> {
        let key = line_key(&refund.event_id, &refund.refund_id);
        let event_id = match absent_if_empty(refund.event_id) {
            Some(event_id) => event_id,
            None => {
                // Unlike a credit note in a file, it certainly names its order, and must not refund another one.
                refund.context.insert(SESSION_IS_ORDER.0.to_owned(), SESSION_IS_ORDER.1.to_owned());
                if key == LineKey::LineId {
                    refund.context.insert(REFUND_ID_KEY.to_owned(), refund.refund_id.clone());
                }
                scope.derive_id(["refund", &refund.refund_id, &refund.item_id])?
            }
        };
        Ok(Refund {
            event_id: self.pseudonymize(&event_id)?,
            key,
            item_id: absent_if_empty(refund.item_id).map(ItemId::new).transpose()?,
            product: check_text("product", refund.product)?,
            amount: check_number("amount", refund.amount)?,
            quantity: check_number("quantity", refund.quantity)?,
            time_ms: self.check_time("timestamp", refund.time_ms)?,
            status: parse_status(&refund.status, OrderStatus::Returned)?,
            context: check_context(refund.context)?,
            connector_mark: scope.connector_mark(refund.connector_key),
        })
    }

    fn pseudonymize(&mut self, event_id: &str) -> Result<EventId> {
        if to_stored_id(event_id).is_some() {
            return Err(Error::invalid("event_id", "this is the id of an impression; choose another one"));
        }
        self.ids.pseudonymize_event_id(event_id)
    }

    fn check_time(&self, field: &str, time_ms: Option<i64>) -> Result<Option<i64>> {
        let checked = time_ms.map_or(Ok(()), |time_ms| validate_timestamp(time_ms, self.now_ms));
        checked.map(|()| time_ms).map_err(|error| for_field(error, field))
    }
}

fn line_key(event_id: &str, source_id: &str) -> LineKey {
    if !event_id.is_empty() && !event_id.starts_with(LINE_ID_PREFIX) {
        LineKey::EventId
    } else if source_id.is_empty() {
        LineKey::Product
    } else {
        LineKey::LineId
    }
}

fn check_text(field: &str, text: String) -> Result<Option<String>> {
    if text.len() > MAX_ID_BYTES {
        return Err(Error::invalid(field, format!("{field} must have at most {MAX_ID_BYTES} bytes")));
    }
    Ok(absent_if_empty(text))
}

fn check_number(field: &str, number: Option<f32>) -> Result<Option<f32>> {
    if number.is_some_and(|number| !number.is_finite()) {
        return Err(Error::invalid(field, format!("{field} must be a finite number")));
    }
    Ok(number)
}

/// Drops the entries that an export would take for fields of the event.
fn check_context(mut context: BTreeMap<String, String>) -> Result<BTreeMap<String, String>> {
    validate_attributes("context", &context)?;
    context.retain(|key, value| {
        !is_reserved_key(key)
            && !DROPPED_KEYS.contains(&key.as_str())
            && (key.as_str(), value.as_str()) != BROWSER_SOURCE
    });
    Ok(context)
}
