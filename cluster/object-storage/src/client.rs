//! The client of one bucket, whose uploads carry a checksum wherever the server takes one.
//!
//! Amazon S3 refuses an upload without a checksum in a bucket with Object Lock. Some compatible servers refuse the
//! checksum's header instead, and get the upload again without it. The request's signature still covers its content.

use crate::errors::{is_checksum_refusal, is_transient};
use object_store::aws::AmazonS3;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Its clones share their connections, and what they have learnt about the server.
#[derive(Clone)]
pub(crate) struct BucketClient {
    /// Adds checksums, and outlasts a restart of the server.
    pub(crate) patient: AmazonS3,
    /// Adds checksums, and gives up soon. The library retries status 501, with which a server may refuse them.
    pub(crate) impatient: AmazonS3,
    pub(crate) without_checksums: AmazonS3,
    /// Set once an upload has succeeded only without its checksum.
    pub(crate) refuses_checksums: Arc<AtomicBool>,
}

impl BucketClient {
    /// Runs a request that stores an object or a part, or that starts a multipart upload.
    pub(crate) async fn upload<T, F>(&self, request: impl Fn(AmazonS3) -> F) -> object_store::Result<T>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        if !self.refuses_checksums.load(Ordering::Relaxed) {
            let mut result = request(self.impatient.clone()).await;
            if result.as_ref().is_err_and(is_transient) {
                result = request(self.patient.clone()).await;
            }
            if !result.as_ref().is_err_and(is_checksum_refusal) {
                return result;
            }
        }
        let response = request(self.without_checksums.clone()).await?;
        self.refuses_checksums.store(true, Ordering::Relaxed);
        Ok(response)
    }
}
