//! A user-space proxy that delays, reorders and duplicates packets. It replaces netem, which many kernels lack.
//!
//! The proxy (`shim/lag.c`) is one process with a TUN device in each namespace. It exits when its handle is dropped, or
//! when the test process dies and its input pipe closes.

use crate::test_cluster::host_tools::{self, run};
use crate::test_cluster::namespace::NetworkNamespace;
use crate::test_cluster::network_rules::LinkDirection;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A handle to the running proxy process.
#[derive(Debug)]
pub struct DelayProxy {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    /// The link directions that are currently routed through the proxy.
    pub(super) routed: BTreeSet<LinkDirection>,
    /// The numbers of duplicated and of reordered packets, as of the proxy's last reply.
    pub(super) counts: (u64, u64),
}

impl DelayProxy {
    /// Starts the proxy with a device in each of the namespaces. No traffic is routed through it yet.
    pub fn start(namespaces: &[NetworkNamespace], work_dir: &Path) -> Result<DelayProxy> {
        let mut command = Command::new(host_tools::DELAY_PROXY.build(work_dir)?);
        for namespace in namespaces {
            command.arg(namespace.path()).arg(namespace.address.to_string());
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take().context("the delay proxy has no stdin")?;
        let stdout = BufReader::new(child.stdout.take().context("the delay proxy has no stdout")?);
        let mut proxy = DelayProxy { child, stdin, stdout, routed: BTreeSet::new(), counts: (0, 0) };
        proxy.read_ack()?;
        for namespace in namespaces {
            run("ip", &["-n", &namespace.name, "link", "set", "lag", "up"])?;
            namespace.run(&["sh", "-c", "echo 0 > /proc/sys/net/ipv4/conf/lag/rp_filter"], "")?;
        }
        Ok(proxy)
    }

    /// Replaces all of the proxy's rules. The format is that of
    /// [`super::network_rules::NetworkRules::delay_proxy_config`].
    pub fn set_rules(&mut self, config: &str) -> Result<()> {
        self.stdin.write_all(config.as_bytes())?;
        self.stdin.write_all(b".\n")?;
        self.read_ack()
    }

    fn read_ack(&mut self) -> Result<()> {
        let mut line = String::new();
        self.stdout.read_line(&mut line)?;
        let mut words = line.split_whitespace();
        ensure!(words.next() == Some("ok"), "the delay proxy exited; see its output above (it needs /dev/net/tun)");
        let mut next_count = || words.next().and_then(|word| word.parse().ok()).unwrap_or(0);
        self.counts = (next_count(), next_count());
        Ok(())
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        // The error is ignored because the process may already have exited.
        let _ignored = self.child.kill().and_then(|()| self.child.wait());
    }
}
