//! The two spans of a call between members: the caller's, and within it the handler's.

use crate::handler::Caller;
use crate::identity::ProcessIdentity;
use docent_proto::internal::ServiceId;
use docent_proto::transport::Envelope;
use docent_runtime::traces::{Attribute, TraceSpan};
use docent_types::NodeId;

/// Starts the caller's span. `peer` is `None` if only the address of the other member is known.
pub(crate) fn for_call(identity: &ProcessIdentity, service: ServiceId, peer: Option<NodeId>) -> TraceSpan {
    let span = TraceSpan::for_call(service.name());
    record_members(&span, identity, peer);
    span
}

/// Starts the handler's span for a call that has arrived over the network. Only members can have a call traced.
pub(crate) fn for_remote_handler(identity: &ProcessIdentity, caller: Caller, envelope: &Envelope) -> TraceSpan {
    let Caller::Member(peer) = caller else { return TraceSpan::default() };
    let Some(service) = ServiceId::from_number(envelope.service) else { return TraceSpan::default() };
    let span = TraceSpan::for_handler(service.name(), &envelope.traceparent);
    record_members(&span, identity, Some(peer));
    span
}

/// Starts the handler's span for a call of a member to itself.
pub(crate) fn for_local_handler(identity: &ProcessIdentity, service: ServiceId, call_span: &TraceSpan) -> TraceSpan {
    let span = TraceSpan::for_handler(service.name(), &call_span.traceparent());
    record_members(&span, identity, identity.node());
    span
}

fn record_members(span: &TraceSpan, identity: &ProcessIdentity, peer: Option<NodeId>) {
    if let Some(node) = identity.node() {
        span.record(Attribute::Node(node));
    }
    if let Some(peer) = peer {
        span.record(Attribute::Peer(peer));
    }
}
