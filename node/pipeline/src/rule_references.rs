//! Reads the user's attributes, the history and the viewed item, and inserts them into the rules that name them.

pub(crate) mod history;
mod viewed_item;

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::load_user::UserContext;
use docent_rules::references::{ReferenceValues, RuleReference};
use docent_rules::rules::CompiledRules;
use docent_runtime::threads::block_in_place_if;
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// The most bytes of values that are inserted on an async thread. More would delay its other tasks.
const MAX_INLINE_VALUE_BYTES: usize = 4_096;

/// Returns the request's rules with the values that they refer to, or `None` if they refer to none and have no
/// conditions.
///
/// # Errors
/// `Unavailable` if the filter names a value that could not be read. Any item might then be one that it forbids, such
/// as one that the user has muted. Boosts and reserves do without the value, with a warning.
pub(crate) async fn resolve_rules(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    report: &mut QueryReport,
) -> Result<Option<Box<CompiledRules>>> {
    let references = context.rules.references();
    if references.is_empty() && !context.rules.has_conditional_rules() {
        return Ok(None);
    }
    let mut viewed_fields = Vec::new();
    let mut selectors = Vec::new();
    for reference in references {
        match reference {
            RuleReference::UserAttribute(name) => check_user_attribute(context, user, name, report)?,
            RuleReference::ViewedItem(name) => viewed_fields.push(name.to_owned()),
            RuleReference::History(selector) => selectors.push(selector.clone()),
        }
    }
    // The futures are boxed so that the future of a request without references stays small.
    let viewed_item = Box::pin(viewed_item::read(context, &viewed_fields, report)).await?;
    let histories = Box::pin(history::read(context, user, &selectors, report)).await?;

    let no_attributes = BTreeMap::new();
    let attributes = user.resolved.as_ref().map_or(&no_attributes, |user| &user.attributes);
    let attribute_bytes: usize = attributes.values().map(String::len).sum();
    let history_bytes: usize = histories.values().flat_map(|items| &items.ids).map(|id| id.as_str().len()).sum();
    let viewed_bytes = viewed_item.as_ref().map_or(0, |item| viewed_item::value_bytes(item, &viewed_fields));
    let rules = block_in_place_if(attribute_bytes + history_bytes + viewed_bytes > MAX_INLINE_VALUE_BYTES, || {
        context.rules.resolve(ReferenceValues {
            attributes,
            can_personalize: user.resolved.as_ref().is_some_and(|user| user.consent.recommend),
            viewed_item: viewed_item.as_ref(),
            histories: &histories,
            item_types: &context.schema().attributes.items,
            hides_stored_pseudonyms: context.backend.collection().is_copy(),
            pseudonymize: &|user_id| context.backend.pseudonymize_owner(user_id),
        })
    })?;
    for warning in &rules.warnings {
        report.warn_once(warning);
    }
    Ok(Some(Box::new(rules)))
}

/// Warns if the user unexpectedly lacks an attribute, and fails if the filter needs one that could not be read.
fn check_user_attribute(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    name: &str,
    report: &mut QueryReport,
) -> Result<()> {
    let reference = RuleReference::UserAttribute(name);
    let is_unreadable = user.resolved.is_none() && report.coverage.is_user_shard_missing();
    if is_unreadable && context.rules.filter_reads(reference) {
        let message = "the filter names the user's attributes, and the user's shard did not answer; try again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }
    let is_declared = context.schema().attributes.users.contains_key(name);
    let cause = match &user.resolved {
        None if is_unreadable => "the user's shard did not answer",
        _ if context.rules.tests_presence_of(reference) => return Ok(()),
        None => "the request has no user",
        Some(user) if is_declared || user.attributes.contains_key(name) => return Ok(()),
        Some(_) => {
            "the user has no such attribute; if that is expected, declare it under [user_attributes] in the schema"
        }
    };
    report.warn(format!("user.{name} equals nothing: {cause}"));
    Ok(())
}
