//! Serves the requests of one connection, and charges their bodies and responses to the [`MemoryBudget`].

use crate::caller_class::classify_caller;
use crate::gzip::ResponseCompression;
use crate::health::{FirstHealthCall, HEALTH_PATH_PREFIX};
use crate::http::error::HttpError;
use crate::origin::is_grpc;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderValue, Request, Response, header};
use axum::response::IntoResponse;
use docent_gateway::Gateway;
use docent_gateway::admission::decoding_queue::DecodingTicket;
use docent_gateway::admission::large_body_queue::BodyQueueTicket;
use docent_gateway::admission::memory_budget::{MemoryBudget, MemoryReservation, ResponseReservation};
use docent_gateway::gateway::pool::CallerClass;
use docent_proto::convert::error::to_status;
use docent_runtime::listener::BusyGuard;
use docent_runtime::{ConnectionHandle, FairPermit};
use docent_types::limits::MAX_REQUEST_BYTES;
use hyper::body::{Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tonic::Status;
use tower::ServiceExt;

/// Once a body exceeds this size, the rest of it is read in turns with other large bodies.
const LARGE_BODY_BYTES: usize = 128 << 10;
/// An uncompressed body of up to this size is decoded without a turn, so that ordinary requests never wait for one.
pub(crate) const SMALL_BODY_BYTES: usize = 16 << 10;
/// What a small body may take once it is decoded.
const SMALL_BODY_DECODED_BYTES: usize = 16 * SMALL_BODY_BYTES;
/// The bytes of the body of a [`FirstHealthCall`] that are not charged.
const UNCHARGED_HEALTH_BYTES: usize = 256;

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
    /// The node's own handle.
    pub(crate) gateway: Gateway,
    pub(crate) are_keys_required: bool,
    pub(crate) connection: ConnectionHandle,
    /// Whether the connection has made its [`FirstHealthCall`].
    pub(crate) has_called_health: Arc<AtomicBool>,
}

impl ConnectionHandler {
    /// Serves one request.
    pub(crate) async fn serve(self, mut request: Request<Incoming>) -> Response<Body> {
        let ConnectionHandler { routes, gateway, are_keys_required, connection, has_called_health } = self;
        let (class, collection) = classify_caller(&gateway, are_keys_required, request.uri(), request.headers());
        match class {
            CallerClass::Backend => connection.mark_as_trusted(),
            CallerClass::Public => connection.mark_as_preemptible(),
        }
        let pool = gateway.pool(class);
        let memory_budget = pool.memory_budget.for_collection(collection);
        let resources = Arc::new(RequestResources {
            reservation: memory_budget.reserve_for_request_body(&connection),
            peer_addr: connection.peer_addr(),
            busy_guard: OnceLock::new(),
            overdraft: OnceLock::new(),
            decoding_ticket: pool.decoding_queue.clone().map(|queue| DecodingTicket::new(queue, collection)),
        });
        connection.touch();

        let is_first_health_call =
            request.uri().path().starts_with(HEALTH_PATH_PREFIX) && !has_called_health.swap(true, Ordering::Relaxed);
        if is_first_health_call {
            request.extensions_mut().insert(FirstHealthCall);
        } else if should_charge_head(&request, class)
            && let Err(error) = resources.reservation.grow(estimate_head_bytes(&request))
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
                uncharged_bytes: if is_first_health_call { UNCHARGED_HEALTH_BYTES } else { 0 },
                is_rejected: false,
                queue_ticket: BodyQueueTicket::new(pool.large_body_queue.clone(), collection),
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
        let Ok(mut response) = {
            let mut serving = pin!(reservation.scope(routes.oneshot(request)));
            poll_fn(|context| {
                let polled = serving.as_mut().poll(context);
                resources.end_decoding_turn();
                polled
            })
            .await
        };
        if !is_grpc(response.headers()) {
            // A cached list or profile could reach another person, or outlast an opt-out, an erasure or a take-down.
            response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        }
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

/// Returns whether the head of a request is charged. Without a body it is not, so that probes and monitoring succeed
/// when the budget is exhausted. A browser's call of the API always is, because it can wait before it takes a slot.
fn should_charge_head(request: &Request<Incoming>, class: CallerClass) -> bool {
    let is_public_api_call = class == CallerClass::Public && request.uri().path().starts_with("/v1/");
    is_public_api_call || !request.body().is_end_stream()
}

/// Estimates the memory of a request without its body. It must be charged too, because an HTTP/2 client can start
/// many requests on one connection and finish none.
fn estimate_head_bytes(request: &Request<Incoming>) -> usize {
    let target_bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let headers = request.headers();
    let header_sizes = headers.iter().map(|(name, value)| HEADER_OVERHEAD_BYTES + name.as_str().len() + value.len());
    REQUEST_OVERHEAD_BYTES + target_bytes + header_sizes.sum::<usize>()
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
    overdraft: OnceLock<FairPermit>,
    /// Only callers without a secret key take turns at decoding.
    decoding_ticket: Option<DecodingTicket>,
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
        if bytes > SMALL_BODY_DECODED_BYTES {
            // A wait for memory has ended any earlier turn.
            self.start_decoding_turn().await?;
        }
        Ok(())
    }

    /// Waits until the request may do costly work on its body. The turn lasts until the request next waits.
    ///
    /// # Errors
    /// `Overloaded` if its turn does not come in time.
    pub(crate) async fn start_decoding_turn(&self) -> docent_types::Result<()> {
        match &self.decoding_ticket {
            Some(ticket) => ticket.start_turn().await,
            None => Ok(()),
        }
    }

    fn end_decoding_turn(&self) {
        if let Some(ticket) = &self.decoding_ticket {
            ticket.end_turn();
        }
    }
}

/// A request body whose bytes are charged to the memory budget as they arrive.
struct MeteredRequestBody {
    body: Incoming,
    received_bytes: usize,
    /// Nothing is charged while the body is no longer than this.
    uncharged_bytes: usize,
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
        let _permit = if self.received_bytes < LARGE_BODY_BYTES {
            None
        } else {
            Some(ready!(self.queue_ticket.poll_permit(context)))
        };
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
            && self.received_bytes + bytes > self.uncharged_bytes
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
