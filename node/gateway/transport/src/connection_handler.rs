//! Serves the requests of one connection, and charges their bodies and responses to the [`MemoryBudget`].

use crate::gzip::ResponseCompression;
use crate::http::error::HttpError;
use crate::origin::is_grpc;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, Request, Response};
use axum::response::IntoResponse;
use docent_gateway::admission::large_body_queue::{BodyQueueTicket, LargeBodyQueue};
use docent_gateway::admission::memory_budget::{MemoryBudget, MemoryReservation, ResponseReservation};
use docent_proto::convert::error::to_status;
use docent_runtime::ConnectionHandle;
use docent_runtime::listener::BusyGuard;
use docent_types::limits::MAX_REQUEST_BYTES;
use hyper::body::{Frame, Incoming, SizeHint};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tower::ServiceExt;

/// Once a body exceeds this size, the rest of it is read through the [`LargeBodyQueue`].
const LARGE_BODY_BYTES: usize = 128 << 10;

/// Fixed memory overhead of a request, excluding its headers and body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// Memory overhead of a header, excluding its text.
const HEADER_OVERHEAD_BYTES: usize = 128;

/// Marks a response that streams updates indefinitely, such as a health watch.
///
/// A connection that only waits for such updates counts as idle. Otherwise subscribers could fill the port, and none of
/// them could be evicted for a new client.
#[derive(Clone)]
pub(crate) struct SubscriptionMarker;

/// Serves the requests of one connection.
#[derive(Clone)]
pub(crate) struct ConnectionHandler {
    pub(crate) routes: axum::Router,
    pub(crate) memory_budget: MemoryBudget,
    pub(crate) connection: ConnectionHandle,
    pub(crate) large_body_queue: LargeBodyQueue,
}

impl ConnectionHandler {
    /// Serves one request.
    pub(crate) async fn serve(self, request: Request<Incoming>) -> Response<Body> {
        let ConnectionHandler { routes, memory_budget, connection, large_body_queue } = self;
        let resources = Arc::new(RequestResources {
            reservation: memory_budget.reserve_for_request_body(&connection),
            peer_addr: connection.peer_addr(),
            busy_guard: OnceLock::new(),
            overdraft: OnceLock::new(),
        });
        connection.touch();

        // Requests without a body are exempt, so that health checks succeed even when the budget is exhausted.
        if !request.body().is_end_stream()
            && let Err(error) = resources.reservation.grow(estimate_header_bytes(request.headers()))
        {
            if is_grpc(request.headers()) {
                return to_status(error).into_http();
            }
            return HttpError::from(error).into_response();
        }

        let mut request = request.map(|body| {
            let metered_body = MeteredRequestBody {
                body,
                received_bytes: 0,
                is_rejected: false,
                queue_ticket: BodyQueueTicket::new(large_body_queue),
                connection: connection.clone(),
                resources: resources.clone(),
            };
            if metered_body.body.is_end_stream() {
                metered_body.mark_received();
            }
            Body::new(metered_body)
        });
        let compression = ResponseCompression::negotiate(&mut request, &resources);
        request.extensions_mut().insert(resources.clone());

        let reservation = ResponseReservation::for_request(&resources.reservation);
        let Ok(response) = reservation.scope(routes.oneshot(request)).await;
        let response = compression.apply(response).await;
        drop(resources);

        reservation.mark_response_ready(&memory_budget, response.body().size_hint().lower() as usize, &connection);
        let is_subscription = response.extensions().get::<SubscriptionMarker>().is_some();
        response.map(|body| {
            Body::new(MeteredResponseBody {
                body,
                memory_budget,
                connection,
                busy_guard: None,
                reservation,
                is_subscription,
            })
        })
    }
}

/// Estimates the memory of a request without its body. It must be charged too, because an HTTP/2 client can start
/// many requests on one connection and finish none.
fn estimate_header_bytes(headers: &HeaderMap) -> usize {
    let header_sizes = headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
    REQUEST_OVERHEAD_BYTES + header_sizes.sum::<usize>()
}

/// The resources that a request holds until its response is ready.
pub(crate) struct RequestResources {
    pub(crate) reservation: MemoryReservation,
    /// The address from which the request's connection came.
    pub(crate) peer_addr: SocketAddr,
    /// Protects the connection from eviction. It is set once the whole body has arrived.
    busy_guard: OnceLock<BusyGuard>,
    /// The permit to exceed the memory budget. It is set if the decoded request did not fit into the budget and is not
    /// counted in `reservation`.
    overdraft: OnceLock<OwnedSemaphorePermit>,
}

impl RequestResources {
    /// Waits until the body may be decoded into about `bytes` bytes, which stay reserved until the response is ready.
    ///
    /// # Errors
    /// `Overloaded` after waiting for `gateway.stall_timeout_ms`.
    pub(crate) async fn reserve_for_decoding(&self, bytes: usize) -> docent_types::Result<()> {
        if let Some(permit) = self.reservation.grow_for_decoding(bytes).await? {
            self.overdraft.get_or_init(|| permit);
        }
        Ok(())
    }
}

/// A request body whose bytes are charged to the memory budget as they arrive.
struct MeteredRequestBody {
    body: Incoming,
    received_bytes: usize,
    /// Whether the budget was exhausted, after which the rest of the body is no longer charged.
    is_rejected: bool,
    queue_ticket: BodyQueueTicket,
    connection: ConnectionHandle,
    resources: Arc<RequestResources>,
}

impl MeteredRequestBody {
    /// Records that the whole body has arrived. From now on the client is waiting for the server, and is not stalled.
    fn mark_received(&self) {
        if self.resources.busy_guard.get().is_none() {
            let _already_set = self.resources.busy_guard.set(self.connection.mark_busy());
            self.resources.reservation.mark_body_received();
        }
    }
}

impl HttpBody for MeteredRequestBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        // The permit is released when this call returns, so a slow client or handler never blocks other uploads.
        let _permit =
            if self.received_bytes < LARGE_BODY_BYTES { None } else { ready!(self.queue_ticket.poll_permit(context)) };
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            self.mark_received();
            return Poll::Ready(None);
        };
        let frame = frame?;
        self.connection.touch();
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        // Bytes beyond the size limit are not charged. The handler reads and discards them, so that a client that is
        // still sending gets to read the error.
        if self.received_bytes <= MAX_REQUEST_BYTES
            && !self.is_rejected
            && let Err(error) = self.resources.reservation.grow(bytes)
        {
            self.is_rejected = true;
            self.resources.reservation.release();
            return Poll::Ready(Some(Err(to_status(error).into())));
        }
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        if self.body.is_end_stream() {
            self.mark_received();
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Extracts the gateway's own error, if any, from a failed read of a body.
pub(crate) fn extract_rejection(error: axum::Error) -> Option<docent_types::Error> {
    let status = error.into_inner().downcast::<Status>().ok()?;
    Some(docent_proto::convert::error::from_status(&status))
}

/// A response body whose bytes are charged to the memory budget until they are written to the socket.
struct MeteredResponseBody {
    body: Body,
    memory_budget: MemoryBudget,
    connection: ConnectionHandle,
    /// Protects the connection from eviction while the server is producing the next frame.
    busy_guard: Option<BusyGuard>,
    /// The memory reserved for computing the response, which is released at the first frame.
    reservation: ResponseReservation,
    is_subscription: bool,
}

/// Bytes whose reservation is released when they are dropped.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for MeteredResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_pending() && self.busy_guard.is_none() && !self.is_subscription {
            self.busy_guard = Some(self.connection.mark_busy());
        }
        let frame = ready!(polled);
        self.busy_guard = None;
        self.reservation = ResponseReservation::default();
        let attach_reservation = |bytes: Bytes| {
            let reservation = self.memory_budget.reserve_for_response_body(bytes.len(), &self.connection);
            Bytes::from_owner(ReservedBytes { bytes, _reservation: reservation })
        };
        Poll::Ready(frame).map_ok(|frame| frame.map_data(attach_reservation))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
