//! Detects the fault injection facilities that this machine supports, with a reason for each missing one. The detection
//! runs once per process.

use crate::test_cluster::{cgroup, disk, network, shim};
use std::fmt;
use std::sync::OnceLock;

/// The facilities that this machine supports. Each field is `Ok`, or holds the reason why the facility is unavailable.
#[derive(Clone, Debug)]
pub struct HostCapabilities {
    /// Network namespaces with a bridge and nftables, which are needed for partitions, packet loss, bandwidth limits
    /// and connection resets.
    pub network: Result<(), String>,
    /// TUN devices, which are needed to delay, reorder and duplicate packets.
    pub packet_delay: Result<(), String>,
    /// Loop devices, which are needed for power loss and for full and read-only disks.
    pub disks: Result<(), String>,
    /// Preloading a library, which is needed for clock faults and for slow and failing syncs.
    pub shim: Result<(), String>,
    /// Cgroups, which are needed for CPU and memory limits.
    pub cgroups: Result<(), String>,
}

/// The fault injection facilities that a test cluster's members run with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultFacilities {
    /// Whether each member has its own network namespace instead of sharing loopback.
    pub network: bool,
    /// Whether each member has its own loop disk.
    pub disks: bool,
    /// Whether each process preloads the library that injects clock and sync faults.
    pub shim: bool,
}

impl HostCapabilities {
    /// Returns this machine's capabilities, detecting them on the first call.
    pub fn detect() -> &'static HostCapabilities {
        static CAPABILITIES: OnceLock<HostCapabilities> = OnceLock::new();
        CAPABILITIES.get_or_init(HostCapabilities::probe)
    }

    fn probe() -> HostCapabilities {
        let to_result = |reason: Option<String>| reason.map_or(Ok(()), Err);
        let network = to_result(network::unavailable_reason());
        let tun = std::path::Path::new("/dev/net/tun");
        let packet_delay = network.clone().and_then(|()| {
            if tun.exists() { Ok(()) } else { Err("packet delay needs /dev/net/tun, which does not exist".to_owned()) }
        });
        HostCapabilities {
            network,
            packet_delay,
            disks: to_result(disk::unavailable_reason()),
            shim: to_result(shim::unavailable_reason()),
            cgroups: to_result(cgroup::unavailable_reason()),
        }
    }

    /// Returns the facilities with every supported one enabled.
    pub fn facilities(&self) -> FaultFacilities {
        FaultFacilities { network: self.network.is_ok(), disks: self.disks.is_ok(), shim: self.shim.is_ok() }
    }
}

impl fmt::Display for HostCapabilities {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let capabilities = [
            ("partitions, loss, bandwidth, resets", &self.network),
            ("delay, jitter, reordering, duplicates", &self.packet_delay),
            ("power loss, full and read-only disks", &self.disks),
            ("clocks, slow and failing syncs", &self.shim),
            ("CPU and memory limits", &self.cgroups),
        ];
        for (faults, capability) in capabilities {
            match capability {
                Ok(()) => writeln!(formatter, "{faults}: yes")?,
                Err(reason) => writeln!(formatter, "{faults}: no, {reason}")?,
            }
        }
        Ok(())
    }
}
