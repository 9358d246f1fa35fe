//! A user-space proxy that delays, reorders and duplicates packets. It replaces netem, which many kernels lack.
//!
//! The proxy (`shim/lag.c`) is one process with a TUN device in each namespace. It exits when its handle is dropped, or
//! when the test process dies and its input pipe closes.

use crate::lab::net::Home;
use crate::lab::rules::Way;
use crate::lab::tool::{self, run};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A handle to the running proxy process.
#[derive(Debug)]
pub struct Forwarder {
    child: Child,
    orders: ChildStdin,
    answers: BufReader<ChildStdout>,
    /// The link directions that are currently routed through the proxy.
    pub(super) routed: BTreeSet<Way>,
    /// The numbers of duplicated and of reordered packets, as of the proxy's last reply.
    pub(super) counts: (u64, u64),
}

impl Forwarder {
    /// Starts the proxy with a device in each of the namespaces. No traffic is routed through it yet.
    pub fn start(homes: &[Home], workshop: &Path) -> Result<Forwarder> {
        let mut command = Command::new(tool::LAG.build(workshop)?);
        for home in homes {
            command.arg(home.file()).arg(home.address.to_string());
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let orders = child.stdin.take().context("the forwarder has no input")?;
        let answers = BufReader::new(child.stdout.take().context("the forwarder has no output")?);
        let mut forwarder = Forwarder { child, orders, answers, routed: BTreeSet::new(), counts: (0, 0) };
        forwarder.hear_ok()?;
        for home in homes {
            run("ip", &["-n", &home.namespace, "link", "set", "lag", "up"])?;
            home.run(&["sh", "-c", "echo 0 > /proc/sys/net/ipv4/conf/lag/rp_filter"], "")?;
        }
        Ok(forwarder)
    }

    /// Replaces all of the proxy's rules. The format is that of
    /// [`super::network_rules::NetworkRules::delay_proxy_config`].
    pub fn set(&mut self, lags: &str) -> Result<()> {
        self.orders.write_all(lags.as_bytes())?;
        self.orders.write_all(b".\n")?;
        self.hear_ok()
    }

    fn hear_ok(&mut self) -> Result<()> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        let mut words = line.split_whitespace();
        ensure!(words.next() == Some("ok"), "the forwarder of late packets ended, see above (it needs /dev/net/tun)");
        let mut count = || words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        self.counts = (count(), count());
        Ok(())
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        // The error is ignored because the process may already have exited.
        let _gone = self.child.kill().and_then(|()| self.child.wait());
    }
}
