//! Suggests the lines of the schema that keep out of lists what a user cannot use.

use crate::names;
use docent_proto::v1::Event;
use std::collections::BTreeSet;

/// Event types that usually connect two people.
const SOCIAL_TYPES: [&str; 3] = ["follow", "friend", "subscribe"];

/// Returns a note if the items of some events seem to be users.
pub fn suggest_users_are_items<'a>(events: impl Iterator<Item = &'a Event>) -> Option<String> {
    let mut users = BTreeSet::new();
    let mut items = BTreeSet::new();
    // Users and items that are both numbered share their ids by chance.
    for event in
        events.filter(|event| SOCIAL_TYPES.contains(&event.r#type.as_str()) || event.user_id.parse::<u64>().is_err())
    {
        users.insert(&event.user_id);
        items.insert(&event.item_id);
    }
    (4 * users.intersection(&items).count() > users.len()).then(|| {
        "many users are also items; so that nobody is recommended to themselves, the schema needs the line \
         users_are_items = true"
            .to_owned()
    })
}

/// Returns a note if the names of item attributes suggest the parts of series.
pub fn suggest_series<'a>(attributes: impl Iterator<Item = &'a str>) -> Option<String> {
    let attributes = BTreeSet::from_iter(attributes);
    let name = attributes.iter().find(|name| names::has(names::SERIES, name))?;
    let part = attributes.iter().find(|name| names::has(names::SERIES_PART, name))?;
    Some(format!(
        "if users take the parts of a series in order, the schema needs the line series = [{name:?}, {part:?}]"
    ))
}
