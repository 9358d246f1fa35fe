//! Fuzzes the parsers of cursors, session tokens, join tokens, user tokens and the headers of erasure lists. An accepted
//! user token must be signed and short-lived, and anything else must be unchanged after it is encoded and parsed again.
//!
//! The first line of an input names the parser. A cursor or a session is an encoded record, so `cursor-record` and
//! `session-record` add the version byte and the text encoding, which a fuzzer would rarely get right. Likewise,
//! `user-claims` signs its input, because the claims of a user token are read only after its signature.

use crate::choose_parser;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_pipeline::session::SessionToken;
use docent_rules::cursor::PageCursor;
use docent_rules::page::PageBuilder;
use docent_security::JoinToken;
use docent_security::data_key::DataKey;
use docent_security::erasure_list::ErasureListHeader;
use docent_security::user_token::{self, MAX_TOKEN_LIFETIME_MS, SigningRootKey};
use docent_types::api_key::{ApiKeyId, ApiKeyKind, ApiKeySpec};
use docent_types::codec;
use docent_types::metadata::ClusterMetadata;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The time at which user tokens are verified.
const NOW_MS: i64 = 1_000_000;

pub(crate) fn run(input: &[u8]) {
    let Some((name, bytes)) = choose_parser(input) else { return };
    let text = String::from_utf8_lossy(bytes);
    let record = [&[codec::BASE_FORMAT], bytes].concat();
    match name {
        "cursor" => check_cursor(&text),
        "cursor-record" => check_cursor(&URL_SAFE_NO_PAD.encode(record)),
        "session" => check_session(&text),
        "session-record" => check_session(&record.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
        "join" => check_join_token(&text),
        "user" => check_unsigned_user_token(&text),
        "user-claims" => check_user_claims(&text),
        "erasure-list" => check_erasure_list_header(bytes),
        _ => {}
    }
}

fn check_cursor(text: &str) {
    let Ok(cursor) = PageCursor::parse(text) else { return };
    let token = cursor.to_token().expect("an accepted cursor is short enough");
    assert_eq!(PageCursor::parse(&token).as_ref(), Ok(&cursor));
    let _next_page = PageBuilder::new(10, cursor, &[], BTreeMap::new()).finish();
}

fn check_session(text: &str) {
    let Ok(session) = SessionToken::parse(Some(text)) else { return };
    assert_eq!(SessionToken::parse(Some(&session.encode())), Ok(session));
}

fn check_erasure_list_header(json: &[u8]) {
    let Ok(header) = ErasureListHeader::parse(json) else { return };
    assert_eq!(ErasureListHeader::parse(header.to_json().as_bytes()), Ok(header));
}

fn check_join_token(text: &str) {
    let Ok(token) = text.parse::<JoinToken>() else { return };
    assert_eq!(token.to_string(), text.to_ascii_lowercase());
}

/// A cluster that has one signing key.
struct SigningCluster {
    metadata: ClusterMetadata,
    root_key: SigningRootKey,
}

impl SigningCluster {
    const KEY_ID: ApiKeyId = ApiKeyId(7);

    fn new() -> SigningCluster {
        let spec = ApiKeySpec { kind: ApiKeyKind::Signing, ..ApiKeySpec::default() };
        let record = spec.into_key(Self::KEY_ID, [3; 32], 0).expect("the key is valid");
        SigningCluster {
            metadata: ClusterMetadata {
                api_keys: [(record.id, Arc::new(record))].into(),
                ..ClusterMetadata::default()
            },
            root_key: SigningRootKey::new(&DataKey::from_bytes([1; 32])),
        }
    }

    fn verify(&self, text: &str) -> Option<user_token::UserToken> {
        user_token::verify(&self.metadata, &self.root_key, text, NOW_MS).ok().map(|(_, token)| token)
    }
}

fn check_unsigned_user_token(text: &str) {
    assert_eq!(SigningCluster::new().verify(text), None, "a token was accepted without its key");
}

fn check_user_claims(text: &str) {
    // A parsed JSON value takes far more memory than its text, so an input that no token could hold is skipped.
    if text.len() > user_token::MAX_TOKEN_BYTES {
        return;
    }
    let Ok(claims) = serde_json::from_str(text) else { return };
    let cluster = SigningCluster::new();
    let key = cluster.root_key.signing_key(&cluster.metadata.api_keys[&SigningCluster::KEY_ID]);
    let header = serde_json::json!({ "alg": "HS256", "kid": SigningCluster::KEY_ID.to_string() });
    let Some(token) = cluster.verify(&key.sign_json(&header, &claims)) else { return };
    assert!(!token.user_id.is_empty());
    assert!((NOW_MS + 1..=NOW_MS + MAX_TOKEN_LIFETIME_MS + 60_000).contains(&token.expires_ms));
}
