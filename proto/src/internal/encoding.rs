//! Encodes and decodes the largest internal messages, as [`codec`] does and with its errors.
//!
//! These functions are not generic, so serde's code for the messages and everything in them is compiled here, once.
//! With calls of [`codec`], the node, the gateway and the coordinator would each compile a copy.

use super::coordinator::{CoordinatorRequest, CoordinatorResponse};
use super::shard::{ShardRequest, ShardResponse};
use bytes::Bytes;
use docent_types::{Result, codec};

impl CoordinatorRequest {
    /// Encodes the request as the body of a call.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode("a coordinator request", bytes)
    }
}

impl CoordinatorResponse {
    /// Encodes the response as the body of a reply.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode("the coordinator's response", bytes)
    }
}

impl ShardRequest {
    /// Encodes the request as the body of a call.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode("a request to a shard", bytes)
    }
}

impl ShardResponse {
    /// Encodes the response as the body of a reply.
    pub fn encode(&self) -> Bytes {
        codec::encode(self)
    }

    /// Decodes what [`Self::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        codec::decode("a shard's response", bytes)
    }
}
