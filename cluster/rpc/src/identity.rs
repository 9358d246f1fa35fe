//! This process's identity and the addresses of the other members.

use crate::wire::FORMAT_VERSION;
use docent_types::metadata::ClusterMetadata;
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{OnceLock, PoisonError, RwLock};

/// This process's cluster and node id, each set once (a new node learns them when it joins), and the address book.
#[derive(Debug, Default)]
pub struct ProcessIdentity {
    cluster: OnceLock<ClusterId>,
    node: OnceLock<NodeId>,
    addresses: RwLock<BTreeMap<NodeId, String>>,
    /// The last other format that a caller had, so that the log tells it once.
    last_rejected_format: AtomicU32,
}

impl ProcessIdentity {
    /// Sets the cluster; a second, different one is refused.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<()> {
        match *self.cluster.get_or_init(|| cluster) {
            known if known == cluster => Ok(()),
            known => Err(Error::new(
                ErrorKind::Conflict,
                format!("this process belongs to cluster {known}, not to {cluster}"),
            )),
        }
    }

    /// Sets the node id; a second, different one is refused.
    pub fn set_node(&self, node: NodeId) -> Result<()> {
        match *self.node.get_or_init(|| node) {
            known if known == node => Ok(()),
            known => Err(Error::new(ErrorKind::Conflict, format!("this process is node {known}, not {node}"))),
        }
    }

    /// The cluster, once known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// The node, once known.
    pub fn node(&self) -> Option<NodeId> {
        self.node.get().copied()
    }

    /// Enters one address.
    pub fn set_address(&self, node: NodeId, addr: &str) {
        self.addresses.write().unwrap_or_else(PoisonError::into_inner).insert(node, addr.to_owned());
    }

    /// Enters every member of a catalog.
    pub fn update_addresses(&self, catalog: &ClusterMetadata) {
        catalog
            .nodes
            .values()
            .chain(catalog.coordinators.values())
            .for_each(|m| self.set_address(m.id, &m.internal_addr));
    }

    /// The internal address of a member.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.read().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// Checks a caller's format, and its cluster: empty only where `may_be_new`.
    pub(crate) fn check_caller(&self, cluster_id: &[u8], format: u32, may_be_new: bool) -> Result<()> {
        if format != FORMAT_VERSION {
            let message = format!(
                "a member with format {format} called, and this docent has format {FORMAT_VERSION}: members of one cluster need docents of one \
                 format; data is carried over by export and import (docs/operations.md)"
            );
            if self.last_rejected_format.swap(format, Ordering::Relaxed) != format {
                tracing::warn!("{message}");
            }
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        if cluster_id.is_empty() && may_be_new {
            return Ok(());
        }
        let bytes: [u8; 16] = cluster_id
            .try_into()
            .map_err(|_| Error::invalid("cluster_id", "an envelope's cluster id must have 16 bytes"))?;
        let theirs = ClusterId(u128::from_be_bytes(bytes));
        match self.cluster() {
            Some(ours) if ours == theirs => Ok(()),
            Some(ours) => Err(Error::new(
                ErrorKind::Conflict,
                format!(
                    "the caller belongs to cluster {theirs}, this process to {ours}: check its settings and data directory"
                ),
            )),
            None => Err(Error::new(ErrorKind::Unavailable, "this process has not joined its cluster yet")),
        }
    }

    pub(crate) fn cluster_id_bytes(&self) -> bytes::Bytes {
        self.cluster().map(|id| bytes::Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_of_another_format_is_refused_by_number() {
        let identity = ProcessIdentity::default();
        identity.set_cluster(ClusterId(7)).unwrap();
        for may_be_new in [false, true] {
            let error = identity.check_caller(&7u128.to_be_bytes(), FORMAT_VERSION - 1, may_be_new).unwrap_err();
            let numbers = [FORMAT_VERSION - 1, FORMAT_VERSION].map(|format| format!("format {format}"));
            assert!(
                error.kind == ErrorKind::Unsupported && numbers.iter().all(|n| error.message.contains(n)),
                "{error}"
            );
        }
    }

    #[test]
    fn a_caller_of_another_cluster_is_refused_by_name() {
        let identity = ProcessIdentity::default();
        assert_eq!(identity.check_caller(&[1; 16], FORMAT_VERSION, false).unwrap_err().kind, ErrorKind::Unavailable);
        identity.set_cluster(ClusterId(7)).unwrap();
        assert!(identity.set_cluster(ClusterId(8)).is_err());
        assert!(identity.check_caller(&7u128.to_be_bytes(), FORMAT_VERSION, false).is_ok());
        let error = identity.check_caller(&8u128.to_be_bytes(), FORMAT_VERSION, false).unwrap_err();
        assert!(error.message.contains(&ClusterId(8).to_string()), "{error}");
        assert!(identity.check_caller(&[], FORMAT_VERSION, true).is_ok());
        assert_eq!(identity.check_caller(&[], FORMAT_VERSION, false).unwrap_err().kind, ErrorKind::Invalid);
    }
}
