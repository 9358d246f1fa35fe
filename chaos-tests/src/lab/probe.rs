//! Detects the fault injection facilities that this machine supports, with a reason for each missing one. The detection
//! runs once per process.

use crate::lab::{cage, disk, net, shim};
use std::fmt;
use std::sync::OnceLock;

/// The facilities that this machine supports. Each field is `Ok`, or holds the reason why the facility is unavailable.
#[derive(Clone, Debug)]
pub struct Abilities {
    /// Network namespaces with a bridge and nftables: partitions, loss, bandwidth, resets.
    pub network: Result<(), String>,
    /// TUN devices: delay, jitter, reordering, duplicates.
    pub lag: Result<(), String>,
    /// Loop disks: power loss, full and read-only disks.
    pub disks: Result<(), String>,
    /// A preloaded library: clocks, slow and failing syncs.
    pub shim: Result<(), String>,
    /// Cgroups: CPU and memory limits.
    pub cages: Result<(), String>,
}

/// The fault injection facilities that a test cluster's members run with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ground {
    /// Whether each member has its own network namespace instead of sharing loopback.
    pub network: bool,
    /// Whether each member has its own loop disk.
    pub disks: bool,
    /// Whether each process preloads the library that injects clock and sync faults.
    pub shim: bool,
}

impl Abilities {
    /// Returns this machine's capabilities, detecting them on the first call.
    pub fn here() -> &'static Abilities {
        static HERE: OnceLock<Abilities> = OnceLock::new();
        HERE.get_or_init(Abilities::probe)
    }

    fn probe() -> Abilities {
        let asked = |why: Option<String>| why.map_or(Ok(()), Err);
        let network = asked(net::why_not());
        let tun = std::path::Path::new("/dev/net/tun");
        let lag = network.clone().and_then(|()| match tun.exists() {
            true => Ok(()),
            false => Err("there is no /dev/net/tun to carry packets late with".to_owned()),
        });
        Abilities {
            network,
            lag,
            disks: asked(disk::why_not()),
            shim: asked(shim::why_not()),
            cages: asked(cage::why_not()),
        }
    }

    /// Returns the facilities with every supported one enabled.
    pub fn ground(&self) -> Ground {
        Ground { network: self.network.is_ok(), disks: self.disks.is_ok(), shim: self.shim.is_ok() }
    }
}

impl fmt::Display for Abilities {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        let abilities = [
            ("partitions, loss, bandwidth, resets", &self.network),
            ("delay, jitter, reordering, duplicates", &self.lag),
            ("power loss, full and read-only disks", &self.disks),
            ("clocks, slow and failing syncs", &self.shim),
            ("processor and memory", &self.cages),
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
