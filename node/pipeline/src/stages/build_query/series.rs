//! Keeps those parts of a series out of a personal list that the user has not reached yet.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::rule_references::history;
use crate::stages::load_user::UserContext;
use docent_rules::field::{FieldOperand, ItemField};
use docent_rules::filter::{ComparisonOperator, ItemFilter, Predicate};
use docent_types::item::Item;
use docent_types::query::QuerySubject;
use docent_types::schema::SeriesAttributes;
use docent_types::schema::attribute::parse_number;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The number of a history's items whose metadata is in memory at once.
const ITEMS_PER_FETCH: usize = 500;
/// Bounds the clauses of a filter. Beyond this many different last parts, the series that the user is furthest into
/// share one limit.
const MAX_PART_LIMITS: usize = 32;

/// Returns the filter for the request's user or basket. It is empty if the schema names no series, and for the kinds of
/// list that are not about what to consume next.
pub(super) async fn series_filter(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    report: &mut QueryReport,
) -> ItemFilter {
    let request = &*context.request;
    let is_personal = matches!(request.subject, QuerySubject::User(_) | QuerySubject::Basket(..));
    let Some(attributes) = context.schema().series.as_ref().filter(|_| is_personal && request.candidates.is_none())
    else {
        return ItemFilter::default();
    };
    let mut progress = SeriesProgress { attributes, last_parts: BTreeMap::new() };
    // The future is boxed so that the future of any other request stays small.
    if let Err(error) = Box::pin(progress.read_history(context, user)).await {
        report.warn(format!("the next parts of the user's series may be missing: {}", error.message));
    }
    progress.into_filter()
}

/// How far a user has come in each series.
struct SeriesProgress<'a> {
    attributes: &'a SeriesAttributes,
    /// The highest number among the parts in the user's history, rounded down, by the name of the series.
    last_parts: BTreeMap<String, u32>,
}

impl SeriesProgress<'_> {
    async fn read_history(
        &mut self,
        context: &QueryContext<'_, impl PipelineBackend>,
        user: &UserContext,
    ) -> Result<()> {
        let item_ids: Vec<ItemId> = history::read_likes(context, user).await?.ids.into_iter().collect();
        let deadline = context.partial_deadline(40);
        for batch in item_ids.chunks(ITEMS_PER_FETCH) {
            let batch: BTreeSet<ItemId> = batch.iter().cloned().collect();
            let fetched = context.backend.fetch_items(&batch, None, deadline).await?;
            for state in fetched.states.values().flatten() {
                self.add(&state.item);
            }
            if fetched.states.len() < batch.len() {
                return Err(Error::new(ErrorKind::Unavailable, "an item shard did not answer in time"));
            }
        }
        Ok(())
    }

    fn add(&mut self, item: &Item) {
        let part = item.attributes.get(&self.attributes.part).and_then(|text| parse_number(text));
        if let (Some(name), Some(part)) = (item.attributes.get(&self.attributes.name), part) {
            let last_part = self.last_parts.entry(name.clone()).or_default();
            *last_part = (part as u32).max(*last_part);
        }
    }

    /// Allows items outside of any series, first parts, and the parts up to the one after the user's last.
    fn into_filter(self) -> ItemFilter {
        let SeriesAttributes { name, part } = self.attributes;
        let mut names_by_last_part: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
        for (series, last_part) in self.last_parts {
            names_by_last_part.entry(last_part).or_default().insert(series);
        }
        while names_by_last_part.len() > MAX_PART_LIMITS
            && let Some((last_part, mut names)) = names_by_last_part.pop_last()
            && let Some((_, next_names)) = names_by_last_part.pop_last()
        {
            names.extend(next_names);
            names_by_last_part.insert(last_part, names);
        }
        let is_later_part = clause(part, Predicate::Compare(ComparisonOperator::Greater, 1.0));
        let mut allowed = !(clause(name, Predicate::Exists) & is_later_part);
        for (last_part, names) in names_by_last_part {
            let is_reached =
                clause(part, Predicate::Compare(ComparisonOperator::LessOrEqual, f64::from(last_part) + 1.0));
            allowed = allowed | (clause(name, Predicate::TextIn(names)) & is_reached);
        }
        allowed
    }
}

fn clause(attribute: &str, predicate: Predicate) -> ItemFilter {
    ItemFilter::new(FieldOperand { field: ItemField::Attribute(attribute.to_owned()), is_tags: false }, predicate)
}
