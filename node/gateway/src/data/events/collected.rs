//! Ingests the events that the collector has derived from tracked events.
//!
//! An SDK cannot repeat a part of its batch. An event that can never be stored is therefore only reported, even if it
//! comes from a browser, and one that could be stored later fails the whole request.

use super::browser::convert_browser_event;
use super::{EventConverter, EventIngester, EventInput, IndexedEvents, IngestOutcome};
use docent_api::collector::UnusedReason;
use docent_proto::v1;
use docent_types::append::AppendPolicy;
use docent_types::retention::EventRetention;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

/// The final outcome of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectedOutcome {
    /// The event is durable, through this request or an earlier one.
    Stored,
    /// The field of this name is invalid.
    Invalid(String),
    Unused(UnusedReason),
}

impl CollectedOutcome {
    fn for_invalid_event(error: &Error) -> CollectedOutcome {
        let path = error.field.as_deref().unwrap_or("event");
        CollectedOutcome::Invalid(path.rsplit('.').next().unwrap_or(path).to_owned())
    }
}

impl<'a> EventIngester<'a> {
    /// Ingests up to 10,000 events of an admitted request, and returns their outcomes in the same order.
    ///
    /// # Errors
    /// Any error after which some events lack a final outcome. It is safe to send all of them again.
    pub fn ingest_collected(self, inputs: Vec<EventInput>) -> BoxFuture<'a, Result<Vec<CollectedOutcome>>> {
        Box::pin(async move {
            if self.gateway.principal().is_browser() {
                return self.ingest_collected_from_browser(inputs).await;
            }
            let response = self.ingest_admitted(inputs, AppendPolicy::Keep).await?;
            response.results.into_iter().map(|result| self.to_collected_outcome(result.outcome)).collect()
        })
    }

    async fn ingest_collected_from_browser(self, inputs: Vec<EventInput>) -> Result<Vec<CollectedOutcome>> {
        let view = self.gateway.metadata_view()?;
        let schema = &view.collection.schema;
        let retention = EventRetention::from_schema(schema);
        let now_ms = self.gateway.arrival_ms();

        // A valid event that gets no result below was about an unknown item.
        let mut outcomes = vec![CollectedOutcome::Unused(UnusedReason::UnknownItem); inputs.len()];
        let mut converter = EventConverter::new(self.gateway, &view, now_ms);
        let mut events = IndexedEvents::with_capacity(inputs.len());
        for (batch_index, input) in inputs.into_iter().enumerate() {
            match convert_browser_event(&mut converter, input, schema, &retention) {
                Ok(event) => events.push((batch_index, event)),
                Err(error) => outcomes[batch_index] = CollectedOutcome::for_invalid_event(&error),
            }
        }

        for (batch_index, result) in self.append_browser_events(events).await? {
            outcomes[batch_index] = self.to_collected_outcome(result.outcome)?;
        }
        Ok(outcomes)
    }

    /// Returns the final outcome of an order.
    ///
    /// # Errors
    /// The same as [`Self::ingest_collected`].
    pub fn to_collected_order_outcome(self, result: v1::OrderResult) -> Result<CollectedOutcome> {
        let refusals = [IngestOutcome::NotCollected, IngestOutcome::Erased, IngestOutcome::Expired];
        let refusal = refusals.into_iter().find(|refusal| refusal.name() == result.outcome);
        let failure = result.error.map(|error| IngestOutcome::Rejected(error.into()));
        self.to_collected_outcome(failure.or(refusal).unwrap_or(IngestOutcome::Accepted))
    }

    fn to_collected_outcome(self, outcome: IngestOutcome) -> Result<CollectedOutcome> {
        Ok(match outcome {
            IngestOutcome::Accepted | IngestOutcome::Duplicate => CollectedOutcome::Stored,
            IngestOutcome::NotCollected if !self.gateway.principal().follows_merges() => {
                CollectedOutcome::Unused(UnusedReason::VisitorNotCollected)
            }
            IngestOutcome::NotCollected => CollectedOutcome::Unused(UnusedReason::NotCollected),
            IngestOutcome::Erased => CollectedOutcome::Unused(UnusedReason::Erased),
            IngestOutcome::Expired => CollectedOutcome::Unused(UnusedReason::Expired),
            IngestOutcome::Rejected(error) if error.kind == ErrorKind::Invalid => {
                CollectedOutcome::for_invalid_event(&error)
            }
            IngestOutcome::Rejected(error) | IngestOutcome::Unknown(error) => {
                let message = format!("some events may not have been stored; send the request again: {error}");
                return Err(Error::new(ErrorKind::Unknown, message));
            }
        })
    }
}
