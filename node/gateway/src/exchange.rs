//! A request on its way in and its answer on its way out, counted in [`Memory`] as they pass.

use crate::gzip::Coding;
use crate::http::problem::Problem;
use crate::memory::{Held, Kept, Memory};
use crate::origin::is_grpc;
use crate::queue::{Queue, Queued};
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, Request, Response};
use axum::response::IntoResponse;
use docent_proto::convert::error::status;
use docent_runtime::Connection;
use docent_runtime::port::Work;
use docent_types::limits::REQUEST_BYTES_MAX;
use hyper::body::{Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tower::ServiceExt;

/// Size above which a body counts as large and is [`Queued`].
const BYTES_ALONE: usize = 128 << 10;

/// Fixed memory overhead of a request, excluding its headers and body.
const REQUEST_BYTES: usize = 4 << 10;
/// Memory overhead of a header, excluding its text.
const HEADER_BYTES: usize = 128;

/// Marks an answer that waits for news without end. Waiting is not work: otherwise subscribers could fill the port, and none would make room for a new client.
#[derive(Clone)]
pub(crate) struct Subscription;

/// Serves the requests of one connection.
#[derive(Clone)]
pub(crate) struct Exchange {
    pub(crate) routes: axum::Router,
    pub(crate) memory: Memory,
    pub(crate) connection: Connection,
    pub(crate) queue: Queue,
}

impl Exchange {
    /// One request, one answer.
    pub(crate) async fn serve(self, request: Request<Incoming>) -> Response<Body> {
        let Exchange { routes, memory, connection, queue } = self;
        let turn =
            Arc::new(Turn { held: memory.receive(&connection), work: OnceLock::new(), overdraft: OnceLock::new() });
        connection.touch();
        // One without a body asks for something, be it whether the process lives.
        if !request.body().is_end_stream()
            && let Err(error) = turn.held.grow(head_bytes(request.headers()))
        {
            return match is_grpc(request.headers()) {
                true => status(error).into_http(),
                false => Problem::from(error).into_response(),
            };
        }
        let mut request = request.map(|body| {
            let arriving = Arriving {
                body,
                bytes: 0,
                is_refused: false,
                queued: Queued::of(queue),
                connection: connection.clone(),
                turn: turn.clone(),
            };
            arriving.look(arriving.body.is_end_stream());
            Body::new(arriving)
        });
        let coding = Coding::negotiate(&mut request, &turn);
        request.extensions_mut().insert(turn.clone());
        let kept = Kept::for_request(&turn.held);
        let Ok(response) = kept.during(routes.oneshot(request)).await;
        let response = coding.apply(response).await;
        drop(turn);
        kept.answered(&memory, response.body().size_hint().lower() as usize, &connection);
        let is_subscription = response.extensions().get::<Subscription>().is_some();
        response.map(|body| Body::new(Leaving { body, memory, connection, work: None, kept, is_subscription }))
    }
}

/// HTTP/2 may begin many requests on a connection and end none.
fn head_bytes(headers: &HeaderMap) -> usize {
    let texts = headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    REQUEST_BYTES + texts.sum::<usize>()
}

/// Resources that a request holds until it is answered.
pub(crate) struct Turn {
    pub(crate) held: Held,
    /// Once everything has come.
    work: OnceLock<Work>,
    /// Set if the decoded request is not counted in `held`, for lack of room.
    overdraft: OnceLock<OwnedSemaphorePermit>,
}

impl Turn {
    /// Waits until the body may be decoded into about `bytes`, which are then held until the request is answered.
    ///
    /// # Errors
    /// `Overloaded` if that takes too long.
    pub(crate) async fn reserve_for_decoding(&self, bytes: usize) -> docent_types::Result<()> {
        if let Some(permit) = self.held.grow_for_decoding(bytes).await? {
            self.overdraft.get_or_init(|| permit);
        }
        Ok(())
    }
}

/// A body that is counted as it comes.
struct Arriving {
    body: Incoming,
    bytes: usize,
    /// For want of memory: what still comes is dropped.
    is_refused: bool,
    queued: Queued,
    connection: Connection,
    turn: Arc<Turn>,
}

impl Arriving {
    /// From the end of the body on the server has its turn.
    fn look(&self, is_over: bool) {
        if is_over && self.turn.work.get().is_none() {
            let _first = self.turn.work.set(self.connection.work());
            self.turn.held.arrived();
        }
    }
}

impl HttpBody for Arriving {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        // Over when this returns: the client, or whoever wants the bytes, may take long.
        let _turn = if self.bytes < BYTES_ALONE { None } else { ready!(self.queued.poll(context)) };
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            self.look(true);
            return Poll::Ready(None);
        };
        let frame = frame?;
        self.connection.touch();
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        // What lies beyond is read and dropped, so that the client comes to read the refusal.
        if self.bytes <= REQUEST_BYTES_MAX
            && !self.is_refused
            && let Err(error) = self.turn.held.grow(bytes)
        {
            self.is_refused = true;
            self.turn.held.release();
            return Poll::Ready(Some(Err(status(error).into())));
        }
        self.bytes = self.bytes.saturating_add(bytes);
        self.look(self.body.is_end_stream());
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
pub(crate) fn refusal(error: axum::Error) -> Option<docent_types::Error> {
    let status = error.into_inner().downcast::<Status>().ok()?;
    Some(docent_proto::convert::error::from_status(&status))
}

/// An answer whose bytes are counted until they are written.
struct Leaving {
    body: Body,
    memory: Memory,
    connection: Connection,
    /// While the next bytes are being made.
    work: Option<Work>,
    /// Until the first bytes are there.
    kept: Kept,
    is_subscription: bool,
}

/// Bytes, and what frees their room with them.
struct Sent {
    bytes: Bytes,
    _held: Held,
}

impl AsRef<[u8]> for Sent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl HttpBody for Leaving {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_pending() && self.work.is_none() && !self.is_subscription {
            self.work = Some(self.connection.work());
        }
        let frame = ready!(polled);
        self.work = None;
        self.kept = Kept::default();
        let counted = |bytes: Bytes| {
            let _held = self.memory.send(bytes.len(), &self.connection);
            Bytes::from_owner(Sent { bytes, _held })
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
