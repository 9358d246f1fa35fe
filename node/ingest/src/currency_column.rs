//! Keeps the currency of an imported amount with its event, so that the results can name it.

use crate::columns::ColumnMapping;
use crate::names::simplify;
use crate::table::is_missing;
use docent_proto::v1::Event;
use docent_types::currency::{CURRENCY_KEY, CurrencyCode};
use docent_types::limits::MAX_CONTEXT_ENTRIES;

/// The names of the column, in order of preference. A base or a presentment currency belongs to other amounts.
const COLUMN_NAMES: [&str; 11] = [
    "currency",
    "currencycode",
    "currencyiso",
    "currencyisocode",
    "ordercurrency",
    "ordercurrencycode",
    "pricecurrency",
    "ccy",
    "währung",
    "devise",
    "moneda",
];

/// The index of a table's column of currencies, if it has one.
#[derive(Clone, Copy)]
pub(crate) struct CurrencyColumn(Option<usize>);

impl CurrencyColumn {
    pub(crate) fn find(columns: &ColumnMapping) -> CurrencyColumn {
        let unmapped = columns.unmapped_columns();
        let found = COLUMN_NAMES.iter().find_map(|wanted| unmapped.iter().find(|(name, _)| simplify(name) == *wanted));
        CurrencyColumn(found.map(|(_, index)| *index))
    }

    pub(crate) fn is_at(self, index: usize) -> bool {
        self.0 == Some(index)
    }

    pub(crate) fn read(self, cells: &[String]) -> Option<CurrencyCode> {
        CurrencyCode::parse(cells.get(self.0?).filter(|cell| !is_missing(cell))?)
    }
}

/// Stores the currency of an event that has a value.
pub(crate) fn set_currency(event: &mut Event, currency: Option<CurrencyCode>) {
    if let Some(currency) = currency
        && event.value.is_some()
        && event.context.len() < MAX_CONTEXT_ENTRIES
    {
        event.context.insert(CURRENCY_KEY.to_owned(), currency.as_str().to_owned());
    }
}
