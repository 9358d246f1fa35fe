//! The options of a client, and the API key that it presents.

use crate::tls::CaCertificates;
use docent_types::collection::CollectionName;
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// The longest credential, which is the token of an OpenID Connect provider.
const MAX_KEY_BYTES: usize = 32 << 10;

/// How a [`ClusterClient`](crate::ClusterClient) calls its nodes.
///
/// ```no_run
/// use docent_client::{CaCertificates, ClientKey, ClientOptions, ClusterClient};
/// use std::time::Duration;
///
/// let key: ClientKey = std::fs::read_to_string("shop.key")?.parse()?;
/// let ca = CaCertificates::from_pem(&std::fs::read("ca.pem")?)?;
/// let options = ClientOptions::new(Duration::from_secs(2)).with_ca(Some(ca)).with_key(Some(key));
/// let cluster = ClusterClient::with_options(&["https://10.0.0.1:7501".to_owned()], options)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct ClientOptions {
    pub(crate) timeout: Duration,
    pub(crate) key: Option<ClientKey>,
    pub(crate) ca: Option<CaCertificates>,
    pub(crate) collection: Option<CollectionName>,
}

impl ClientOptions {
    /// Creates options without a key. `timeout` limits each attempt on one node.
    pub fn new(timeout: Duration) -> ClientOptions {
        ClientOptions { timeout, key: None, ca: None, collection: None }
    }

    /// Sets the CAs whose certificates are accepted from nodes, in place of the operating system's.
    #[must_use]
    pub fn with_ca(self, ca: Option<CaCertificates>) -> ClientOptions {
        ClientOptions { ca, ..self }
    }

    /// Sets the API key that is sent with every call.
    #[must_use]
    pub fn with_key(self, key: Option<ClientKey>) -> ClientOptions {
        ClientOptions { key, ..self }
    }

    /// Sets the collection that every call names. Without one, calls act in the key's collection, or else in `default`.
    #[must_use]
    pub fn with_collection(self, collection: Option<CollectionName>) -> ClientOptions {
        ClientOptions { collection, ..self }
    }
}

/// An API key, parsed from its text. Surrounding whitespace is ignored, and `Debug` does not show the key.
#[derive(Clone)]
pub struct ClientKey {
    authorization: AsciiMetadataValue,
}

/// The text is empty, too long, or has characters that no key has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not an API key, which is one word of printable ASCII characters")]
pub struct MalformedKeyError;

impl std::str::FromStr for ClientKey {
    type Err = MalformedKeyError;

    fn from_str(text: &str) -> Result<ClientKey, MalformedKeyError> {
        let text = text.trim();
        if !(1..=MAX_KEY_BYTES).contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(MalformedKeyError);
        }
        let mut authorization: AsciiMetadataValue = format!("Bearer {text}").parse().map_err(|_| MalformedKeyError)?;
        authorization.set_sensitive(true);
        Ok(ClientKey { authorization })
    }
}

impl std::fmt::Debug for ClientKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientKey(hidden)")
    }
}

/// Adds the client's key, if it has one, to every call.
#[derive(Clone, Debug)]
pub struct KeyInterceptor(pub(crate) Option<ClientKey>);

impl Interceptor for KeyInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(key) = &self.0 {
            request.metadata_mut().insert("authorization", key.authorization.clone());
        }
        Ok(request)
    }
}
