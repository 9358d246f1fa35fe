//! Fuzzes the parsers of cursors, session tokens and join tokens. Any accepted token must be unchanged after it is
//! encoded and parsed again.
//!
//! The first line of an input names the parser. A cursor or a session is an encoded record, so `cursor-record` and
//! `session-record` add the version byte and the text encoding, which a fuzzer would rarely get right.

use crate::choose_parser;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_gateway::SessionToken;
use docent_security::JoinToken;
use docent_steering::cursor::PageCursor;
use docent_steering::page::PageBuilder;
use docent_types::codec;
use std::collections::BTreeMap;

pub(crate) fn run(input: &[u8]) {
    let Some((name, bytes)) = choose_parser(input) else { return };
    let text = String::from_utf8_lossy(bytes);
    let record = [&[codec::FORMAT_VERSION], bytes].concat();
    match name {
        "cursor" => check_cursor(&text),
        "cursor-record" => check_cursor(&URL_SAFE_NO_PAD.encode(record)),
        "session" => check_session(&text),
        "session-record" => check_session(&record.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
        "join" => check_join_token(&text),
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

fn check_join_token(text: &str) {
    let Ok(token) = text.parse::<JoinToken>() else { return };
    assert_eq!(token.to_string(), text.to_ascii_lowercase());
}
