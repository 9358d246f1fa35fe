//! Doubts a log in which one type takes back nearly every like, as a library's returns do.

use crate::detection::ReadingPlan;
use crate::messages::{format_count, pluralize};
use crate::plausibility::{DoubtfulReading, ReadingCorrection};
use crate::sql_names::quote_text;
use docent_proto::v1::Event;
use docent_types::order_line::RETURN_TYPE;
use docent_types::schema::{FeedbackKind, Schema};
use itertools::Itertools;
use std::collections::{BTreeSet, HashMap};

/// With fewer likes, nearly all may be taken back by chance.
const MIN_JUDGED_LIKES: u64 = 20;
/// This is below 100, because the latest loans are still out.
const MIN_REVERSED_PERCENT: u64 = 75;

/// Where a query finds the types of a file's events. Both names are quoted for SQL.
#[derive(Clone, Debug)]
pub(crate) struct TypeColumn {
    pub(crate) table: String,
    pub(crate) column: String,
}

/// What one user did with one item.
#[derive(Default)]
struct PairHistory<'a> {
    first_like: Option<&'a str>,
    /// The types of all likes.
    like_types: BTreeSet<&'a str>,
    /// The type of a dislike that no like has followed.
    last_dislike: Option<&'a str>,
}

/// Judges the first events of a file that has a column of types.
pub fn check_reversals(events: &[&Event], schema: &Schema, plan: &ReadingPlan) -> Option<DoubtfulReading> {
    let TypeColumn { table, column } = plan.type_column.as_deref()?;
    let has_sales = events.iter().any(|event| event.r#type == "purchase");
    let histories = read_histories(events, schema);
    let likes = histories.iter().filter_map(|history| history.first_like);
    // The start of a busy log has the returns of earlier loans, and not yet those of its own. A shop's returns of
    // earlier sales take back nothing in this file, and leaving them out would overstate its revenue.
    let reversals = histories.iter().filter_map(|history| {
        history.last_dislike.filter(|name| history.first_like.is_some() || (*name == RETURN_TYPE && !has_sales))
    });
    let like_count = likes.clone().count() as u64;
    let (_, like_type) = likes.sorted().dedup_with_count().max()?;
    let (reversal_count, reversal_type) = reversals.sorted().dedup_with_count().max()?;
    let reversal_count = reversal_count as u64;
    if like_count < MIN_JUDGED_LIKES || 100 * reversal_count < MIN_REVERSED_PERCENT * like_count {
        return None;
    }

    let reason = format!(
        "nearly all likes would be taken back: the first events have {} such as {like_type}, and {} dislikes of type \
         {reversal_type}; if that type is no complaint, as after a loan, leave it out, or declare it neutral with \
         `docent schema apply`",
        pluralize(like_count, "like"),
        format_count(reversal_count)
    );
    let mut correction = ReadingCorrection::default();
    let mut selected = "*".to_owned();
    if !schema.types.contains_key(like_type) {
        selected += &format!(", iif(trim({column}) = {}, 'rent', {column}) AS known_type", quote_text(like_type));
        correction = correction.with_column("type", "known_type");
    }
    // The file may spell `remove_from_cart` as `RemoveFromCart`.
    let pattern = quote_text(&reversal_type.replace('_', "%"));
    correction.query =
        Some(format!("SELECT {selected} FROM {table} WHERE ifnull(trim({column}), '') NOT LIKE {pattern}"));
    Some(DoubtfulReading { reason, correction: Some(correction) })
}

fn read_histories<'a>(events: &[&'a Event], schema: &Schema) -> Vec<PairHistory<'a>> {
    let has_returns = events.iter().any(|event| event.r#type == RETURN_TYPE);
    let mut events = events.to_vec();
    events.sort_by_key(|event| event.timestamp_ms);
    let mut histories: HashMap<(&str, &str), PairHistory<'a>> = HashMap::new();
    for event in events {
        let name = event.r#type.as_str();
        let history = histories.entry((event.user_id.as_str(), event.item_id.as_str())).or_default();
        // Each library has its own word for a loan.
        let may_be_loan = has_returns && !schema.types.contains_key(name);
        if may_be_loan || schema.signal(name, event.value) > 0.0 {
            history.first_like = history.first_like.or(Some(name));
            history.like_types.insert(name);
            history.last_dislike = None;
        } else if schema.is_removal(name) && history.like_types.iter().any(|like| !schema.undoes(name, like)) {
            continue;
        } else if schema.feedback_type(name).is_some_and(|declared| declared.meaning == FeedbackKind::Negative) {
            history.last_dislike = Some(name);
        }
    }
    histories.into_values().collect()
}
