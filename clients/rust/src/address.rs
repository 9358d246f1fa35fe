//! A node's address, and the rule that decides whether it is reached over TLS.

use crate::error::AddressError;
use std::net::IpAddr;
use tonic::codegen::http::uri::Authority;

const HTTPS_PORT: u16 = 443;

/// The parsed address of a node's query port.
///
/// | text | transport |
/// |---|---|
/// | `https://host:port`, or `https://host` for port 443 | TLS |
/// | `http://host:port` | plaintext, also for the API key |
/// | `host:port` | TLS, unless the host is `localhost` or a loopback address and no CA is given |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    authority: Authority,
    port: u16,
    uses_tls: bool,
}

impl NodeAddress {
    /// Parses an address. `has_ca` says whether the client was given a CA, which implies TLS on loopback too.
    ///
    /// # Errors
    /// Fails if the text has none of the forms above.
    pub fn parse(text: &str, has_ca: bool) -> Result<NodeAddress, AddressError> {
        let text = text.trim().trim_end_matches('/');
        NodeAddress::parse_trimmed(text, has_ca).ok_or_else(|| AddressError::Malformed(text.to_owned()))
    }

    fn parse_trimmed(text: &str, has_ca: bool) -> Option<NodeAddress> {
        let (scheme, rest) = match text.split_once("://") {
            Some((scheme, rest)) => (Some(scheme), rest),
            None => (None, text),
        };
        let authority: Authority = rest.parse().ok()?;
        if authority.host().is_empty() || rest.contains('@') {
            return None;
        }
        let has_default_port = scheme == Some("https") && rest == authority.host();
        let port = if has_default_port { HTTPS_PORT } else { authority.port_u16()? };
        let uses_tls = match scheme {
            Some("https") => true,
            Some("http") => false,
            Some(_) => return None,
            None => has_ca || !is_loopback(without_brackets(authority.host())),
        };
        Some(NodeAddress { authority, port, uses_tls })
    }

    /// Returns the host name or the IP address, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        without_brackets(self.authority.host())
    }

    /// Returns the TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns true if connections to the node use TLS.
    pub fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    /// Returns the address with its scheme.
    pub fn url(&self) -> String {
        let scheme = if self.uses_tls { "https" } else { "http" };
        format!("{scheme}://{}", self.authority)
    }
}

/// Writes the address without its scheme.
impl std::fmt::Display for NodeAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.authority.as_str())
    }
}

fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_explicit_http_are_plaintext() {
        for text in ["127.0.0.1:1", "localhost:1", "[::1]:1", "http://10.0.0.1:1/"] {
            assert!(!NodeAddress::parse(text, false).unwrap().uses_tls(), "{text}");
        }
        for text in ["10.0.0.1:1", "docent:1", "127.0.0.1.example:1", "localhost.example:1", "https://127.0.0.1:1"] {
            assert!(NodeAddress::parse(text, false).unwrap().uses_tls(), "{text}");
        }
        assert!(NodeAddress::parse("127.0.0.1:1", true).unwrap().uses_tls());
        assert!(!NodeAddress::parse("http://127.0.0.1:1", true).unwrap().uses_tls());
    }

    #[test]
    fn an_address_has_nothing_but_a_scheme_a_host_and_a_port() {
        assert_eq!(NodeAddress::parse("https://docent.example", false).unwrap().port(), 443);
        for text in ["localhost:1@example.com:1", "grpc://a:1", "https://a:1/v1", "https://a:70000", "https://a:"] {
            assert!(NodeAddress::parse(text, false).is_err(), "{text}");
        }
    }
}
