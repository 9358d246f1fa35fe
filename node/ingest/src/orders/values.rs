//! Parses the amounts and statuses in a file of orders.

use crate::cells;
use crate::table::simplify;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::guest::is_missing_account;
use docent_types::limits::MAX_ID_BYTES;
use serde::{Deserialize, Serialize};

/// What has become of an order or of one of its lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum OrderStatus {
    /// Any status that does not take the purchase back, including a pending one.
    #[default]
    Placed,
    /// Some of the order was refunded, and the status does not say which lines.
    PartlyRefunded,
    /// Refunded or returned.
    Returned,
    /// A draft, a deleted order, or an order whose payment failed.
    NeverPlaced,
    /// Cancelled or voided, which says nothing about the product.
    Cancelled,
}

impl OrderStatus {
    pub(crate) fn parse(cell: &str) -> OrderStatus {
        // WooCommerce's database has a prefix before each status.
        match simplify(cell.strip_prefix("wc-").unwrap_or(cell)).as_str() {
            "cancel" | "cancelled" | "canceled" | "cancellation" | "void" | "voided" | "storniert" | "storno"
            | "annulé" | "annulée" | "cancelado" => OrderStatus::Cancelled,
            "refund"
            | "refunded"
            | "orderrefunded"
            | "fullyrefunded"
            | "return"
            | "returned"
            | "shippedreturnedtoseller"
            | "chargeback"
            | "creditnote"
            | "erstattet"
            | "rückerstattet"
            | "retoure"
            | "remboursé"
            | "remboursée"
            | "reembolsado" => OrderStatus::Returned,
            "partiallyrefunded" | "partiallyreturned" => OrderStatus::PartlyRefunded,
            "failed" | "paymenterror" | "declined" | "expired" | "draft" | "checkoutdraft" | "trash" | "fraud"
            | "suspectedfraud" | "fehlgeschlagen" => OrderStatus::NeverPlaced,
            "deleted" => OrderStatus::NeverPlaced,
            other if other.starts_with("cancelledby") || other.starts_with("canceledby") => OrderStatus::Cancelled,
            _ => OrderStatus::Placed,
        }
    }

    /// Returns what a yes or a time means in the column of the field `cancelled`, by the column's name.
    pub(crate) fn of_mark_column(name: &str) -> OrderStatus {
        let simple_name = simplify(name);
        let is_of_returns = simple_name.contains("return") || simple_name.contains("refund");
        if is_of_returns || OrderStatus::parse(name) == OrderStatus::Returned {
            OrderStatus::Returned
        } else {
            OrderStatus::Cancelled
        }
    }

    /// Returns true if the whole purchase is undone.
    pub(crate) fn is_taken_back(self) -> bool {
        matches!(self, OrderStatus::Cancelled | OrderStatus::Returned)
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
    matches!(customer, "" | "0" | "0.0" | "-1") || is_missing_account(customer)
}

/// Returns true if a cookie's value can be an id of the script tag. A shopper can put anything there.
pub(super) fn is_visitor_id(value: &str) -> bool {
    let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    is_plain && value.len() <= MAX_ID_BYTES - VISITOR_ID_PREFIX.len() && !is_guest(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_that_someone_has_cancelled_or_deleted_is_no_purchase() {
        assert_eq!(OrderStatus::parse("Cancelled by customer"), OrderStatus::Cancelled);
        assert_eq!(OrderStatus::parse("CANCELED_BY_SELLER"), OrderStatus::Cancelled);
        assert_eq!(OrderStatus::parse("deleted"), OrderStatus::NeverPlaced);
        assert_eq!(OrderStatus::parse("cancellation_denied"), OrderStatus::Placed);
    }
}
