//! Parses the amounts and statuses in a file of orders.

use crate::cells;
use crate::table::simplify;
use serde::{Deserialize, Serialize};

/// What has become of an order or of one of its lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OrderStatus {
    /// Any status that does not take the purchase back, including a pending one.
    #[default]
    Placed,
    /// Some of the order was refunded, and the status does not say which lines.
    PartlyRefunded,
    /// Cancelled, refunded or returned.
    Returned,
    /// A draft, a deleted order, or an order whose payment failed.
    NeverPlaced,
}

impl OrderStatus {
    pub(crate) fn parse(cell: &str) -> OrderStatus {
        // WooCommerce's database has a prefix before each status.
        match simplify(cell.strip_prefix("wc-").unwrap_or(cell)).as_str() {
            "cancel"
            | "cancelled"
            | "canceled"
            | "cancellation"
            | "void"
            | "voided"
            | "refund"
            | "refunded"
            | "orderrefunded"
            | "fullyrefunded"
            | "return"
            | "returned"
            | "shippedreturnedtoseller"
            | "chargeback"
            | "creditnote"
            | "storniert"
            | "storno"
            | "erstattet"
            | "rückerstattet"
            | "retoure"
            | "annulé"
            | "annulée"
            | "remboursé"
            | "remboursée"
            | "cancelado"
            | "reembolsado" => OrderStatus::Returned,
            "partiallyrefunded" | "partiallyreturned" => OrderStatus::PartlyRefunded,
            "failed" | "paymenterror" | "declined" | "expired" | "draft" | "checkoutdraft" | "trash" | "fraud"
            | "suspectedfraud" | "fehlgeschlagen" => OrderStatus::NeverPlaced,
            "deleted" => OrderStatus::NeverPlaced,
            other if other.starts_with("cancelledby") || other.starts_with("canceledby") => OrderStatus::Returned,
            _ => OrderStatus::Placed,
        }
    }
}

/// Returns true for a status that says what a row of a ledger is, and not what has become of a line.
pub(super) fn names_credit(status: &str) -> bool {
    matches!(simplify(status).as_str(), "refund" | "return" | "creditnote" | "cancellation" | "storno" | "retoure")
}

/// Parses a quantity or an amount of money, such as `2`, `9,90`, `-$5.00`, or `(5.00)` for a negative one.
pub(super) fn parse_number(cell: &str) -> Option<f32> {
    if let Ok(number) = cell.parse::<f32>() {
        return number.is_finite().then_some(number);
    }
    let negated = cell.strip_prefix('-').or_else(|| cell.strip_prefix('(')?.strip_suffix(')'));
    let text = negated.unwrap_or(cell);
    let amount = cells::parse_amount(text, "").or_else(|| Some(cells::parse_price(text)?.amount))?;
    let number = amount.parse::<f32>().ok().filter(|number| number.is_finite())?;
    Some(if negated.is_some() { -number } else { number })
}

/// Returns true for what shops write as the customer of an order without an account.
pub(super) fn is_guest(customer: &str) -> bool {
    ["", "0", "0.0", "-1", "guest", "anonymous", "unknown"].iter().any(|marker| customer.eq_ignore_ascii_case(marker))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_that_someone_has_cancelled_or_deleted_is_no_purchase() {
        assert_eq!(OrderStatus::parse("Cancelled by customer"), OrderStatus::Returned);
        assert_eq!(OrderStatus::parse("CANCELED_BY_SELLER"), OrderStatus::Returned);
        assert_eq!(OrderStatus::parse("deleted"), OrderStatus::NeverPlaced);
        assert_eq!(OrderStatus::parse("cancellation_denied"), OrderStatus::Placed);
    }
}
