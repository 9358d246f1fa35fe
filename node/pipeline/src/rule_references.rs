//! Inserts the attributes of the request's user into the business rules that name them.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::load_user::UserContext;
use docent_rules::references::ReferenceValues;
use docent_rules::rules::CompiledRules;
use docent_runtime::threads::block_in_place_if;
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// The most bytes of attribute values that are inserted on an async thread. More would delay its other tasks.
const MAX_INLINE_ATTRIBUTE_BYTES: usize = 4_096;

/// Returns the request's rules with the user's values, or `None` if no rule names a user attribute.
///
/// # Errors
/// `Unavailable` if the filter names an attribute and the user could not be read. Any item might then be one that the
/// user has muted.
pub(crate) fn rules_for_user(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    report: &mut QueryReport,
) -> Result<Option<CompiledRules>> {
    let names = context.rules.user_attribute_names();
    if names.is_empty() {
        return Ok(None);
    }
    let is_unreadable = user.resolved.is_none() && report.coverage.is_user_shard_missing();
    if is_unreadable && context.rules.filter_reads_user() {
        let message = "the filter names the user's attributes, and the user's shard did not answer; try again";
        return Err(Error::new(ErrorKind::Unavailable, message));
    }

    let no_attributes = BTreeMap::new();
    let attributes = user.resolved.as_ref().map_or(&no_attributes, |user| &user.attributes);
    let declared = &context.schema().attributes;
    for name in names.into_iter().filter(|name| !attributes.contains_key(*name)) {
        let cause = if is_unreadable {
            "the user's shard did not answer"
        } else if context.rules.tests_presence_of(name) {
            continue;
        } else if user.resolved.is_none() {
            "the request has no user"
        } else if declared.users.contains_key(name) {
            continue;
        } else {
            "the user has no such attribute; if that is expected, declare it under [user_attributes] in the schema"
        };
        report.warn(format!("user.{name} equals nothing: {cause}"));
    }

    let attribute_bytes: usize = attributes.values().map(String::len).sum();
    let rules = block_in_place_if(attribute_bytes > MAX_INLINE_ATTRIBUTE_BYTES, || {
        context.rules.for_user(ReferenceValues {
            attributes,
            can_personalize: user.resolved.as_ref().is_some_and(|user| user.consent.recommend),
            item_types: &declared.items,
            pseudonymize: &|user_id| context.backend.pseudonymize_owner(user_id),
        })
    })?;
    Ok(Some(rules))
}
