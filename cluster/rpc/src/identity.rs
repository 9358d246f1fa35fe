//! This process's identity and the addresses of the other members.

use docent_runtime::Clock;
use docent_security::MemberTls;
use docent_types::metadata::ClusterMetadata;
use docent_types::{ClusterId, Error, ErrorKind, NodeId, Result, codec};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

/// The newest format that this process supports, which it states in every message.
pub(crate) const FORMAT_VERSION: u32 = codec::FORMAT_VERSION as u32;

/// This process's cluster and node id, each set once (a new node learns them when it joins), its certificates, and
/// the address book.
#[derive(Debug)]
pub struct ProcessIdentity {
    tls: Arc<MemberTls>,
    cluster: OnceLock<ClusterId>,
    node: OnceLock<NodeId>,
    addresses: RwLock<BTreeMap<NodeId, String>>,
    /// The cluster's format, as far as this process knows. Callers that do not support it are rejected.
    cluster_format: AtomicU32,
    /// The format version of the last rejected caller, so that a warning is logged only when it changes.
    last_rejected_format: AtomicU32,
}

impl ProcessIdentity {
    /// Creates the identity of a process that has no ids and no certificates yet.
    pub fn new(clock: Arc<dyn Clock>) -> ProcessIdentity {
        ProcessIdentity {
            tls: MemberTls::new(clock),
            cluster: OnceLock::new(),
            node: OnceLock::new(),
            addresses: RwLock::default(),
            cluster_format: AtomicU32::new(codec::MIN_PEER_FORMAT.into()),
            last_rejected_format: AtomicU32::default(),
        }
    }

    /// Returns this process's certificates.
    pub fn tls(&self) -> &Arc<MemberTls> {
        &self.tls
    }

    /// Sets the cluster id. Fails with `Conflict` if a different one has already been set.
    pub fn set_cluster(&self, cluster: ClusterId) -> Result<()> {
        let current = *self.cluster.get_or_init(|| cluster);
        if current != cluster {
            let message = format!("this process belongs to cluster {current}, not to {cluster}");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        Ok(())
    }

    /// Sets the node id. Fails with `Conflict` if a different one has already been set.
    pub fn set_node(&self, node: NodeId) -> Result<()> {
        let current = *self.node.get_or_init(|| node);
        if current != node {
            return Err(Error::new(ErrorKind::Conflict, format!("this process is node {current}, not {node}")));
        }
        Ok(())
    }

    /// Returns the cluster id, or `None` if this process has not joined a cluster yet.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Returns the node id, or `None` if none has been assigned yet.
    pub fn node(&self) -> Option<NodeId> {
        self.node.get().copied()
    }

    /// Sets a member's internal address.
    pub fn set_address(&self, node: NodeId, addr: &str) {
        self.addresses.write().insert(node, addr.to_owned());
    }

    /// Records the cluster's format, and rejects callers with an older binary from now on.
    pub fn raise_cluster_format(&self, format: u8) {
        self.cluster_format.fetch_max(format.into(), Ordering::Relaxed);
    }

    /// Sets the addresses of all nodes and coordinators in the cluster metadata, and cuts off the removed nodes and the
    /// binaries that are too old.
    pub fn apply_metadata(&self, metadata: &ClusterMetadata) {
        self.tls.apply_admission(&metadata.admission);
        self.raise_cluster_format(metadata.format());
        for member in metadata.nodes.values().chain(metadata.coordinators.values()) {
            self.set_address(member.id, &member.internal_addr);
        }
    }

    /// Returns a member's internal address, if it is known.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.read().get(&node).cloned()
    }

    /// Checks that a caller supports the cluster's format and has this process's cluster id. If `allow_joining` is
    /// true, a caller without a cluster id is accepted too.
    pub(crate) fn check_caller(&self, cluster_id: &[u8], format: u32, allow_joining: bool) -> Result<()> {
        let cluster_format = self.cluster_format.load(Ordering::Relaxed);
        if format < cluster_format {
            let remedy = if format < codec::MIN_PEER_FORMAT.into() {
                "that release is too old for a rolling upgrade, so stop all members and start them with the new binary"
            } else {
                "run a newer docent on that member"
            };
            let message = format!(
                "rejected a call from a member whose binary has format {format}, because members must be \
                 at format {cluster_format} or later: {remedy} (docs/upgrades.md)"
            );
            if self.last_rejected_format.swap(format, Ordering::Relaxed) != format {
                tracing::warn!("{message}");
            }
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        if cluster_id.is_empty() && allow_joining {
            return Ok(());
        }

        let bytes: [u8; 16] = cluster_id
            .try_into()
            .map_err(|_| Error::invalid("cluster_id", "an envelope's cluster id must have 16 bytes"))?;
        let caller_cluster = ClusterId(u128::from_be_bytes(bytes));
        let Some(own_cluster) = self.cluster() else {
            return Err(Error::new(ErrorKind::Unavailable, "this process has not joined its cluster yet"));
        };
        if caller_cluster != own_cluster {
            let message = format!(
                "the caller belongs to cluster {caller_cluster}, but this process belongs to {own_cluster}: \
                 check the caller's settings and data directory"
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        Ok(())
    }

    /// Returns the cluster id as it appears in messages: 16 big-endian bytes, or none before joining.
    pub(crate) fn cluster_id_bytes(&self) -> bytes::Bytes {
        self.cluster().map(|id| bytes::Bytes::copy_from_slice(&id.0.to_be_bytes())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::SystemClock;

    #[test]
    fn a_caller_is_rejected_only_once_the_cluster_has_a_newer_format_than_its_binary() {
        let identity = ProcessIdentity::new(Arc::new(SystemClock::default()));
        identity.set_cluster(ClusterId(7)).unwrap();
        let cluster_id = 7u128.to_be_bytes();
        let old_format = u32::from(codec::MIN_PEER_FORMAT);
        let new_format = old_format + 1;
        identity.raise_cluster_format(docent_types::legacy::MIN_DATA_FORMAT);
        let error = identity.check_caller(&cluster_id, old_format - 1, false).unwrap_err();
        assert!(error.kind == ErrorKind::Unsupported && error.message.contains("stop all members"), "{error}");
        assert!(identity.check_caller(&cluster_id, old_format, false).is_ok());
        assert!(identity.check_caller(&cluster_id, new_format, false).is_ok());

        identity.raise_cluster_format(codec::MIN_PEER_FORMAT + 1);
        identity.raise_cluster_format(codec::MIN_PEER_FORMAT);

        assert!(identity.check_caller(&cluster_id, new_format, false).is_ok());
        for allow_joining in [false, true] {
            let error = identity.check_caller(&cluster_id, old_format, allow_joining).unwrap_err();
            assert_eq!(error.kind, ErrorKind::Unsupported);
            assert!(error.message.contains(&format!("has format {old_format}")), "{error}");
            assert!(error.message.contains(&format!("at format {new_format}")), "{error}");
        }
    }

    #[test]
    fn a_caller_from_another_cluster_is_rejected_and_its_cluster_is_named() {
        let identity = ProcessIdentity::new(Arc::new(SystemClock::default()));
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
