//! Detects the fault injection facilities that this machine supports, with a reason for each missing one. The detection
//! runs once per process.

use crate::test_cluster::{cgroup, disk, network, shim};
use std::fmt;
use std::sync::OnceLock;

/// The facilities that this machine supports. Each field is `Ok`, or holds the reason why the facility is unavailable.
#[derive(Clone, Debug)]
pub struct HostCapabilities {
    /// Network namespaces with a bridge and nftables: partitions, loss, bandwidth, resets.
    pub network: Result<(), String>,
    /// TUN devices: delay, jitter, reordering, duplicates.
    pub packet_delay: Result<(), String>,
    /// Loop disks: power loss, full and read-only disks.
    pub disks: Result<(), String>,
    /// A preloaded library: clocks, slow and failing syncs.
    pub shim: Result<(), String>,
    /// Cgroups: CPU and memory limits.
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
        static HERE: OnceLock<HostCapabilities> = OnceLock::new();
        HERE.get_or_init(HostCapabilities::probe)
    }

    fn probe() -> HostCapabilities {
        let asked = |reason: Option<String>| reason.map_or(Ok(()), Err);
        let network = asked(network::unavailable_reason());
        let tun = std::path::Path::new("/dev/net/tun");
        let lag = network.clone().and_then(|()| {
            if tun.exists() { Ok(()) } else { Err("there is no /dev/net/tun to carry packets late with".to_owned()) }
        });
        HostCapabilities {
            network,
            packet_delay: lag,
            disks: asked(disk::unavailable_reason()),
            shim: asked(shim::unavailable_reason()),
            cgroups: asked(cgroup::unavailable_reason()),
        }
    }

    /// Returns the facilities with every supported one enabled.
    pub fn facilities(&self) -> FaultFacilities {
        FaultFacilities { network: self.network.is_ok(), disks: self.disks.is_ok(), shim: self.shim.is_ok() }
    }
}

impl fmt::Display for HostCapabilities {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let abilities = [
            ("partitions, loss, bandwidth, resets", &self.network),
            ("delay, jitter, reordering, duplicates", &self.packet_delay),
            ("power loss, full and read-only disks", &self.disks),
            ("clocks, slow and failing syncs", &self.shim),
            ("processor and memory", &self.cgroups),
        ];
        for (what, ability) in abilities {
            match ability {
                Ok(()) => writeln!(to, "{what}: yes")?,
                Err(why) => writeln!(to, "{what}: no, {why}")?,
            }
        }
        Ok(())
    }
}
