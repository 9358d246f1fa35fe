//! Fetches the discovery document and the keys of the OpenID Connect provider over HTTP.

use docent_gateway::identity::provider::{ProviderClient, ProviderDocuments, ProviderMetadata};
use docent_gateway::settings::oidc::{OidcSettings, secure_origin};
use docent_runtime::threads::block_in_place_if;
use docent_security::oidc::ProviderKeys;
use futures::future::BoxFuture;
use reqwest::{Certificate, Client, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAX_DOCUMENT_BYTES: usize = 1 << 20;

#[derive(Deserialize)]
struct KeySetDocument {
    keys: Vec<serde_json::Value>,
}

pub(crate) struct HttpProviderClient {
    /// The configured issuer without a trailing slash. Tokens must spell it as the discovery document does.
    issuer: String,
    ca_file: Option<PathBuf>,
    /// It is kept only after a success, so that a replaced CA file takes effect without a restart.
    client: Option<Client>,
}

impl ProviderClient for HttpProviderClient {
    fn fetch(&mut self) -> BoxFuture<'_, Result<ProviderDocuments, String>> {
        Box::pin(async move {
            let client = match self.client.take() {
                Some(client) => client,
                None => block_in_place_if(true, || self.build_client())?,
            };
            let metadata = get_json(&client, &format!("{}/.well-known/openid-configuration", self.issuer)).await?;
            self.check_metadata(&metadata)?;
            let key_set: KeySetDocument = get_json(&client, &metadata.jwks_uri).await?;
            self.client = Some(client);
            Ok(ProviderDocuments { keys: ProviderKeys::new(&metadata.issuer, &key_set.keys), metadata })
        })
    }
}

impl HttpProviderClient {
    pub(crate) fn new(settings: &OidcSettings) -> HttpProviderClient {
        let issuer = settings.issuer.as_deref().unwrap_or_default().trim_end_matches('/');
        HttpProviderClient { issuer: issuer.to_owned(), ca_file: settings.ca_file.clone(), client: None }
    }

    fn uses_tls(&self) -> bool {
        !self.issuer.starts_with("http:")
    }

    fn build_client(&self) -> Result<Client, String> {
        // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
        drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());

        // Firewalls in front of providers refuse requests without a user agent.
        let mut builder = Client::builder().user_agent("docent").pool_max_idle_per_host(0);
        if self.uses_tls() {
            builder = builder.https_only(true);
        } else {
            // Plain HTTP must not leave this machine, and a minimal container may have no authorities to load.
            builder = builder.no_proxy().redirect(reqwest::redirect::Policy::none()).tls_certs_only([]);
        }
        if let Some(path) = &self.ca_file {
            let authorities = read_authorities(path)
                .map_err(|error| format!("cannot use gateway.oidc.ca_file {}: {error}", path.display()))?;
            builder = builder.tls_certs_only(authorities);
        }
        builder.build().map_err(|error| describe(&error))
    }

    fn check_metadata(&self, metadata: &ProviderMetadata) -> Result<(), String> {
        if metadata.issuer.trim_end_matches('/') != self.issuer {
            return Err(format!("it names the issuer {:.200}; check gateway.oidc.issuer", metadata.issuer));
        }
        let endpoints = [&metadata.authorization_endpoint, &metadata.token_endpoint, &metadata.revocation_endpoint];
        for url in endpoints.into_iter().flatten().chain([&metadata.jwks_uri]) {
            if secure_origin(url).is_none() {
                return Err(format!("its endpoint {url:.200} is not an https URL"));
            }
        }
        Ok(())
    }
}

fn read_authorities(path: &Path) -> Result<Vec<Certificate>, Box<dyn Error>> {
    let authorities = Certificate::from_pem_bundle(&std::fs::read(path)?)?;
    if authorities.is_empty() {
        return Err("it holds no certificate in PEM format".into());
    }
    Ok(authorities)
}

async fn get_json<T: DeserializeOwned>(client: &Client, url: &str) -> Result<T, String> {
    let mut response = client.get(url).send().await.map_err(|error| describe(&error))?;
    if response.status() != StatusCode::OK {
        return Err(format!("{url:.200} responded with {}", response.status()));
    }
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| describe(&error))? {
        if body.len() + chunk.len() > MAX_DOCUMENT_BYTES {
            return Err(format!("{url:.200} has more than {MAX_DOCUMENT_BYTES} bytes"));
        }
        body.extend_from_slice(&chunk);
    }
    serde_json::from_slice(&body).map_err(|error| format!("{url:.200} is malformed: {:.200}", error.to_string()))
}

/// Includes the causes, because only the innermost says what went wrong.
fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
