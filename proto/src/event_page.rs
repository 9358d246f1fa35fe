//! Writes and reads the encoding of an [`EventPage`](crate::v1::EventPage) one event at a time.
//!
//! An export has millions of events with five texts each. Allocating those would be a quarter of its cost, so both ends
//! reuse a single event.

use crate::v1::Event;
use docent_types::{Error, ErrorKind};
use prost::encoding::{DecodeContext, decode_key, message, skip_field};
use prost::{DecodeError, Message};

/// The field number of `EventPage.events`.
const EVENTS_FIELD: u32 = 1;

/// Adds an event to an encoded page, which starts without any bytes.
pub fn append_event(page: &mut Vec<u8>, event: &Event) {
    message::encode(EVENTS_FIELD, event, page);
}

/// Visits the events of an encoded page.
///
/// # Errors
/// `Corrupt` if the page is malformed, and any error of `visit`.
pub fn for_each_event<E: From<Error>>(
    mut page: &[u8],
    mut visit: impl FnMut(&Event) -> Result<(), E>,
) -> Result<(), E> {
    let malformed = |error| Error::new(ErrorKind::Corrupt, format!("a page of events is malformed: {error}"));
    let mut event = Event::default();
    while read_next_event(&mut page, &mut event).map_err(malformed)? {
        visit(&event)?;
    }
    Ok(())
}

/// Returns false at the end of the page.
fn read_next_event(page: &mut &[u8], event: &mut Event) -> Result<bool, DecodeError> {
    while !page.is_empty() {
        let (field, wire_type) = decode_key(page)?;
        if field == EVENTS_FIELD {
            event.clear();
            message::merge(wire_type, event, page, DecodeContext::default())?;
            return Ok(true);
        }
        skip_field(wire_type, field, page, DecodeContext::default())?;
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::EventPage;

    fn read_all(page: &[u8]) -> Result<Vec<Event>, Error> {
        let mut events = Vec::new();
        for_each_event(page, |event| {
            events.push(event.clone());
            Ok::<(), Error>(())
        })?;
        Ok(events)
    }

    #[test]
    fn a_page_is_an_ordinary_message_and_no_event_keeps_a_field_of_the_one_before() {
        let context = [("device".to_owned(), "phone".to_owned())].into();
        let full = Event { session_id: "s".to_owned(), value: Some(1.0), context, ..Event::default() };
        let events = vec![full.clone(), Event::default(), full];
        let mut page = Vec::new();
        events.iter().for_each(|event| append_event(&mut page, event));
        assert_eq!(page, EventPage { events: events.clone() }.encode_to_vec());

        assert_eq!(read_all(&page[..page.len() - 1]).unwrap_err().kind, ErrorKind::Corrupt);
        prost::encoding::uint32::encode(2, &7, &mut page);
        assert_eq!(read_all(&page).unwrap(), events);
    }
}
