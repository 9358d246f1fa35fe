//! Parses a connection string. No error quotes any part of it, because a misplaced password could be anywhere.

use docent_client::CaCertificates;
use docent_commands::database_flags::DatabaseFlags;
use docent_commands::error::{CliError, Result};
use docent_commands::global_flags::variable;
use docent_commands::settings_file;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use url::Url;

const URL_VARIABLE: &str = "DOCENT_DATABASE_URL";
const PASSWORD_VARIABLE: &str = "DOCENT_DATABASE_PASSWORD";
/// The time limit for connecting and signing in.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// What to do after a failed handshake.
pub(crate) const TLS_HINT: &str = "a private CA needs ?sslrootcert=FILE in the URL, with any intermediate CA in that \
                                   file; a certificate that does not name its host, like MySQL's automatic one, also \
                                   needs sslmode=verify-ca; sslmode=require alone accepts any certificate, and \
                                   sslmode=disable turns TLS off";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseEngine {
    Postgres,
    Mysql,
}

pub(crate) enum TlsMode {
    Disabled,
    /// Encrypts, but accepts any certificate.
    Unverified,
    /// Accepts only a certificate for the host's name from one of these CAs.
    Verified(CaCertificates),
    /// Accepts a certificate for any name from one of these CAs.
    VerifiedIssuer(CaCertificates),
}

/// Where a database is, and how to sign in. It has no `Debug`, and `Display` leaves out the credentials.
pub(crate) struct DatabaseAddress {
    pub(crate) engine: DatabaseEngine,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// MySQL's Unix socket, or the directory of PostgreSQL's. It is used instead of the host.
    pub(crate) socket: Option<String>,
    pub(crate) database: String,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    pub(crate) tls: TlsMode,
}

impl DatabaseAddress {
    /// Reads the flags and the environment.
    ///
    /// # Errors
    /// The URL is missing or invalid, the command line has a password, or a file cannot be read.
    pub(crate) fn from_flags(flags: &DatabaseFlags) -> Result<DatabaseAddress> {
        let Some(url) = flags.url.clone().or_else(|| variable(URL_VARIABLE)) else {
            return Err(CliError::usage(format!("name the database with a URL, or in {URL_VARIABLE}")));
        };
        let mut address = DatabaseAddress::parse(&url)?;
        if flags.url.is_some() && address.password.is_some() {
            return Err(CliError::usage("the URL has a password, which the list of processes shows to every user")
                .with_hint(format!("use --password-file or {PASSWORD_VARIABLE}, or put the URL in {URL_VARIABLE}")));
        }
        if let Some(path) = &flags.password_file {
            address.password = Some(settings_file::read(path)?.trim_end_matches(['\r', '\n']).to_owned());
        } else if address.password.is_none() {
            address.password = variable(PASSWORD_VARIABLE);
        }
        Ok(address)
    }

    fn parse(text: &str) -> Result<DatabaseAddress> {
        let url = Url::parse(text).map_err(|_| invalid_url("is malformed"))?;
        let (engine, default_port) = match url.scheme() {
            "postgres" | "postgresql" => (DatabaseEngine::Postgres, 5432),
            "mysql" | "mariadb" => (DatabaseEngine::Mysql, 3306),
            _ => return Err(invalid_url("must start with postgres:// or mysql://")),
        };
        // A password with an unescaped `/` or `#` spills into these parts, which messages would show.
        if url.path().contains('@') || url.fragment().is_some() {
            return Err(invalid_url("is malformed"));
        }
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let database = decode(url.path().trim_start_matches('/'))?;
        let user = decode(url.username())?;
        if host.is_empty() || database.is_empty() || user.is_empty() {
            return Err(invalid_url("must name a user, a host and a database"));
        }

        let mut ssl_mode = None;
        let mut ca_file = None;
        let mut socket = None;
        for (name, value) in url.query_pairs().into_owned() {
            match name.as_str() {
                "sslmode" | "ssl-mode" => ssl_mode = Some(value.to_lowercase()),
                "sslrootcert" | "ssl-ca" => ca_file = Some(value),
                "socket" => socket = Some(value),
                _ => return Err(invalid_url("has a parameter other than sslmode, sslrootcert and socket")),
            }
        }
        let is_local =
            socket.is_some() || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        let tls = choose_tls(ssl_mode.as_deref(), ca_file.as_deref(), is_local)?;
        if socket.is_some() && !matches!(tls, TlsMode::Disabled) {
            return Err(invalid_url("asks for TLS on a Unix socket"));
        }
        let password = url.password().map(decode).transpose()?;
        let port = url.port().unwrap_or(default_port);
        Ok(DatabaseAddress { engine, host, port, socket, database, user, password, tls })
    }
}

/// There is no mode that falls back to plain text, because an attacker could force that.
fn choose_tls(ssl_mode: Option<&str>, ca_file: Option<&str>, is_local: bool) -> Result<TlsMode> {
    match (ssl_mode, ca_file) {
        (None, None) if is_local => Ok(TlsMode::Disabled),
        (Some("disable" | "disabled"), None) => Ok(TlsMode::Disabled),
        (Some("require" | "required"), None) => Ok(TlsMode::Unverified),
        (None | Some("require" | "required" | "verify-full" | "verify_identity"), _) => {
            load_certificates(ca_file).map(TlsMode::Verified)
        }
        // Anyone can get a certificate for some name from the system's CAs.
        (Some("verify-ca" | "verify_ca"), Some(path)) if path != "system" => {
            load_certificates(ca_file).map(TlsMode::VerifiedIssuer)
        }
        _ => Err(CliError::usage(
            "sslmode must be verify-full, require, verify-ca with sslrootcert, or disable without it",
        )),
    }
}

fn load_certificates(ca_file: Option<&str>) -> Result<CaCertificates> {
    let Some(path) = ca_file.filter(|path| *path != "system") else { return Ok(CaCertificates::from_system()) };
    let pem = settings_file::read(Path::new(path))?;
    CaCertificates::from_pem(pem.as_bytes()).map_err(|error| CliError::usage(format!("sslrootcert: {error}")))
}

fn decode(part: &str) -> Result<String> {
    let text = percent_decode_str(part).decode_utf8().map_err(|_| invalid_url("is not UTF-8"))?;
    Ok(text.into_owned())
}

fn invalid_url(reason: &str) -> CliError {
    CliError::usage(format!("the database's URL {reason}"))
        .with_hint("write postgres://USER@HOST:PORT/DATABASE or mysql://..., with special characters as %XX")
}

impl fmt::Display for DatabaseAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.engine {
            DatabaseEngine::Postgres => "postgres",
            DatabaseEngine::Mysql => "mysql",
        };
        write!(f, "{scheme}://{}:{}/{}", self.host, self.port, self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_server_is_reached_without_a_verified_certificate_by_default() {
        assert!(matches!(DatabaseAddress::parse("mysql://u@db.example/shop").unwrap().tls, TlsMode::Verified(_)));
        assert!(matches!(DatabaseAddress::parse("mysql://u@[::1]/shop").unwrap().tls, TlsMode::Disabled));
        assert!(DatabaseAddress::parse("postgres://u@db.example/shop?sslmode=prefer").is_err());
    }

    #[test]
    fn neither_an_address_nor_an_error_shows_the_password() {
        let address = DatabaseAddress::parse("postgresql://u:secret%2F@localhost/shop").unwrap();
        assert_eq!(address.password.as_deref(), Some("secret/"));
        assert_eq!(address.to_string(), "postgres://localhost:5432/shop");
        for url in ["mysql://u:a@b/secret@h/d", "mysql://u:secret#@h/d", "mysql://u@h/d?password=secret", "secret"] {
            let Err(error) = DatabaseAddress::parse(url) else { panic!("{url} was accepted") };
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
