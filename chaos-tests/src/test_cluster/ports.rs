//! Reserves loopback ports, so that clusters in different threads and processes can run side by side.
//!
//! A member binds its TCP port some time after the port was chosen, and releases it whenever a test kills the member.
//! To keep other clusters away meanwhile, a reservation binds the UDP port of the same number. That does not hinder the
//! member, and the kernel ends the reservation even if the test is killed.

use anyhow::{Result, bail};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// The ports to choose from. They are below those that the kernel assigns to outgoing connections, and do not overlap
/// those of the `docent up` tests.
const PORT_RANGE: Range<u16> = 20_000..27_000;

/// The ports of one cluster. No other `PortReservations` on this machine gets them until this one is dropped.
#[derive(Debug, Default)]
pub struct PortReservations {
    sockets: Vec<UdpSocket>,
}

impl PortReservations {
    /// Reserves one more TCP port that is not in use.
    pub fn reserve(&mut self) -> Result<u16> {
        // Each process starts at a different offset, so that a port is seldom reused right after its release.
        let offset = (std::process::id() as usize).wrapping_mul(97) % PORT_RANGE.len();
        for port in PORT_RANGE.cycle().skip(offset).take(PORT_RANGE.len()) {
            let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else {
                continue;
            };
            if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
                self.sockets.push(socket);
                return Ok(port);
            }
        }
        bail!("no port in {PORT_RANGE:?} is free")
    }

    /// Reserves `count` more ports.
    pub fn reserve_many(&mut self, count: usize) -> Result<Vec<u16>> {
        (0..count).map(|_| self.reserve()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_given_to_nobody_else_although_nobody_listens_on_it() {
        let mut first = PortReservations::default();
        let mut second = PortReservations::default();
        let first_ports = first.reserve_many(5).unwrap();
        let second_ports = second.reserve_many(5).unwrap();
        assert!(first_ports.iter().all(|port| !second_ports.contains(port)), "{first_ports:?}, {second_ports:?}");
    }
}
