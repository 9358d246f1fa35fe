//! Removes the attributes and the context that identify people from a pseudonymous export, however they were stored.

use docent_gateway::data::export::PageStream;
use docent_proto::v1::Event;
use docent_types::personal_data::{PersonalDataDetector, PersonalFieldKind, PersonalFields};
use docent_types::user::User;
use docent_types::{Error, Result};
use futures::{StreamExt, TryStreamExt};

/// Pages are held back until they have this many records or the next number of bytes in their fields. One page may
/// have too few people to show that a value is nearly unique.
const LOOK_AHEAD_RECORDS: usize = 5_000;
const LOOK_AHEAD_BYTES: usize = 1 << 20;

/// A page whose records have fields that may identify people.
pub(crate) trait PersonalPage: Send + 'static {
    fn personal_fields(&mut self) -> Vec<PersonalFields<'_>>;
}

impl PersonalPage for Vec<User> {
    fn personal_fields(&mut self) -> Vec<PersonalFields<'_>> {
        let kind = PersonalFieldKind::UserAttributes;
        self.iter_mut()
            .map(|user| PersonalFields { kind, person: user.user_id.as_str(), values: &mut user.attributes })
            .collect()
    }
}

impl PersonalPage for Vec<Event> {
    fn personal_fields(&mut self) -> Vec<PersonalFields<'_>> {
        let kind = PersonalFieldKind::Context;
        self.iter_mut()
            .map(|event| PersonalFields { kind, person: event.user_id.as_str(), values: &mut event.context })
            .collect()
    }
}

/// Judges `pages` together, and with all that `detector` has seen.
pub(crate) fn remove_identifiers<P: PersonalPage>(detector: &mut PersonalDataDetector, pages: &mut [P]) {
    let all_fields = Vec::from_iter(pages.iter_mut().flat_map(PersonalPage::personal_fields));
    for fields in &all_fields {
        detector.observe(fields);
    }
    for fields in all_fields {
        detector.remove_identifiers(fields);
    }
}

/// Returns the same pages without the values that identify people.
pub(crate) fn without_identifiers<P: PersonalPage>(pages: PageStream<P>) -> PageStream<P> {
    let groups = futures::stream::try_unfold(pages.fuse().boxed(), read_ahead);
    let mut detector = PersonalDataDetector::for_export();
    let cleaned = groups.map_ok(move |mut group| {
        remove_identifiers(&mut detector, &mut group);
        futures::stream::iter(group).map(Ok::<P, Error>)
    });
    cleaned.try_flatten().boxed()
}

/// Returns the next pages and the rest of the stream, or `None` at its end.
async fn read_ahead<P: PersonalPage>(mut pages: PageStream<P>) -> Result<Option<(Vec<P>, PageStream<P>)>> {
    let mut group = Vec::new();
    let mut record_count = 0;
    let mut bytes = 0;
    while record_count < LOOK_AHEAD_RECORDS
        && bytes < LOOK_AHEAD_BYTES
        && let Some(mut page) = pages.try_next().await?
    {
        for fields in page.personal_fields() {
            record_count += 1;
            bytes += fields.values.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        }
        group.push(page);
    }
    Ok(if group.is_empty() { None } else { Some((group, pages)) })
}
