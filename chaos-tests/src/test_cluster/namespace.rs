//! The network namespace of one member, and running programs in it.

use crate::test_cluster::host_tools::run_with_input;
use anyhow::Result;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

/// A member's network namespace and address.
#[derive(Clone, Debug)]
pub struct NetworkNamespace {
    /// The name of the namespace.
    pub name: String,
    pub address: Ipv4Addr,
}

impl NetworkNamespace {
    /// Returns the path of the namespace's file under `/run/netns`.
    pub fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.name)
    }

    /// Returns the command prefix that runs a program in this namespace. `nsenter` execs the program, so the process id
    /// stays the same.
    pub fn command_prefix(&self) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net={}", self.path().display())]
    }

    /// Runs a system tool in this namespace and returns its standard output.
    pub fn run(&self, arguments: &[&str], input: &str) -> Result<String> {
        let net = format!("--net={}", self.path().display());
        let all: Vec<&str> = std::iter::once(net.as_str()).chain(arguments.iter().copied()).collect();
        run_with_input("nsenter", &all, input)
    }
}
