//! Reads the pages of a gRPC stream, such as an export, without waiting forever for a cluster that has stalled.

use crate::error::{CliError, Result};
use docent_client::ResponseStream;
use std::time::Duration;

/// The timeout for one page. It is long because a page may require scoring all users of a shard.
const PAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the next page of a stream, or `None` at its end. It fails if the stream breaks or stalls.
pub(crate) async fn next_page<P>(stream: &mut ResponseStream<P>) -> Result<Option<P>> {
    match tokio::time::timeout(PAGE_TIMEOUT, stream.message()).await {
        Ok(Ok(page)) => Ok(page),
        Ok(Err(status)) => Err(docent_proto::convert::error::from_status(&status).into()),
        Err(_) => {
            Err(CliError::unreachable(format!("timed out after {} s waiting for a page", PAGE_TIMEOUT.as_secs())))
        }
    }
}
