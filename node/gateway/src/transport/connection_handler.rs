//! A request on its way in and its answer on its way out, counted in [`MemoryBudget`] as they pass.

use crate::transport::gzip::ResponseCompression;
use crate::transport::http::error::HttpError;
use crate::transport::large_body_queue::{BodyQueueTicket, LargeBodyQueue};
use crate::transport::memory_budget::{MemoryBudget, MemoryReservation, ResponseReservation};
use crate::transport::origin::is_grpc;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, Request, Response};
use axum::response::IntoResponse;
use docent_proto::convert::error::to_status;
use docent_runtime::ConnectionHandle;
use docent_runtime::listener::BusyGuard;
use docent_types::limits::MAX_REQUEST_BYTES;
use hyper::body::{Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tower::ServiceExt;

/// Size above which a body counts as large and is [`BodyQueueTicket`].
const LARGE_BODY_BYTES: usize = 128 << 10;

/// Fixed memory overhead of a request, excluding its headers and body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// Memory overhead of a header, excluding its text.
const HEADER_OVERHEAD_BYTES: usize = 128;

/// Marks an answer that waits for news without end. Waiting is not work: otherwise subscribers could fill the port, and none would make room for a new client.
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
    /// One request, one answer.
    pub(crate) async fn serve(self, request: Request<Incoming>) -> Response<Body> {
        let ConnectionHandler { routes, memory_budget: memory, connection, large_body_queue: queue } = self;
        let turn = Arc::new(RequestResources {
            reservation: memory.reserve_for_request_body(&connection),
            busy_guard: OnceLock::new(),
            overdraft: OnceLock::new(),
        });
        connection.touch();
        // One without a body asks for something, be it whether the process lives.
        if !request.body().is_end_stream()
            && let Err(error) = turn.reservation.grow(estimate_header_bytes(request.headers()))
        {
            return match is_grpc(request.headers()) {
                true => to_status(error).into_http(),
                false => HttpError::from(error).into_response(),
            };
        }
        let mut request = request.map(|body| {
            let arriving = MeteredRequestBody {
                body,
                received_bytes: 0,
                is_rejected: false,
                queue_ticket: BodyQueueTicket::new(queue),
                connection: connection.clone(),
                resources: turn.clone(),
            };
            arriving.mark_received_if(arriving.body.is_end_stream());
            Body::new(arriving)
        });
        let coding = ResponseCompression::negotiate(&mut request, &turn);
        request.extensions_mut().insert(turn.clone());
        let kept = ResponseReservation::for_request(&turn.reservation);
        let Ok(response) = kept.scope(routes.oneshot(request)).await;
        let response = coding.apply(response).await;
        drop(turn);
        kept.mark_response_ready(&memory, response.body().size_hint().lower() as usize, &connection);
        let is_subscription = response.extensions().get::<SubscriptionMarker>().is_some();
        response.map(|body| {
            Body::new(MeteredResponseBody {
                body,
                memory_budget: memory,
                connection,
                busy_guard: None,
                reservation: kept,
                is_subscription,
            })
        })
    }
}

/// HTTP/2 may begin many requests on a connection and end none.
fn estimate_header_bytes(headers: &HeaderMap) -> usize {
    let texts = headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
    REQUEST_OVERHEAD_BYTES + texts.sum::<usize>()
}

/// Resources that a request holds until it is answered.
pub(crate) struct RequestResources {
    pub(crate) reservation: MemoryReservation,
    /// Once everything has come.
    busy_guard: OnceLock<BusyGuard>,
    /// Set if the decoded request is not counted in `held`, for lack of room.
    overdraft: OnceLock<OwnedSemaphorePermit>,
}

impl RequestResources {
    /// Waits until the body may be decoded into about `bytes`, which are then held until the request is answered.
    ///
    /// # Errors
    /// `Overloaded` if that takes too long.
    pub(crate) async fn reserve_for_decoding(&self, bytes: usize) -> docent_types::Result<()> {
        if let Some(permit) = self.reservation.grow_for_decoding(bytes).await? {
            self.overdraft.get_or_init(|| permit);
        }
        Ok(())
    }
}

/// A body that is counted as it comes.
struct MeteredRequestBody {
    body: Incoming,
    received_bytes: usize,
    /// For want of memory: what still comes is dropped.
    is_rejected: bool,
    queue_ticket: BodyQueueTicket,
    connection: ConnectionHandle,
    resources: Arc<RequestResources>,
}

impl MeteredRequestBody {
    /// From the end of the body on the server has its turn.
    fn mark_received_if(&self, is_over: bool) {
        if is_over && self.resources.busy_guard.get().is_none() {
            let _first = self.resources.busy_guard.set(self.connection.mark_busy());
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
        // Over when this returns: the client, or whoever wants the bytes, may take long.
        let _turn =
            if self.received_bytes < LARGE_BODY_BYTES { None } else { ready!(self.queue_ticket.poll_permit(context)) };
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            self.mark_received_if(true);
            return Poll::Ready(None);
        };
        let frame = frame?;
        self.connection.touch();
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        // What lies beyond is read and dropped, so that the client comes to read the refusal.
        if self.received_bytes <= MAX_REQUEST_BYTES
            && !self.is_rejected
            && let Err(error) = self.resources.reservation.grow(bytes)
        {
            self.is_rejected = true;
            self.resources.reservation.release();
            return Poll::Ready(Some(Err(to_status(error).into())));
        }
        self.received_bytes = self.received_bytes.saturating_add(bytes);
        self.mark_received_if(self.body.is_end_stream());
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

/// An answer whose bytes are counted until they are written.
struct MeteredResponseBody {
    body: Body,
    memory_budget: MemoryBudget,
    connection: ConnectionHandle,
    /// While the next bytes are being made.
    busy_guard: Option<BusyGuard>,
    /// Until the first bytes are there.
    reservation: ResponseReservation,
    is_subscription: bool,
}

/// Bytes, and what frees their room with them.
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
        let counted = |bytes: Bytes| {
            let _held = self.memory_budget.reserve_for_response_body(bytes.len(), &self.connection);
            Bytes::from_owner(ReservedBytes { bytes, _reservation: _held })
        };
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(counted))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
