//! Cursors, session tokens and join tokens. Whatever is accepted must survive being written and read again.
//!
//! The first line of an input names the parser. A cursor or a session is an encoded record, so `cursor-record` and
//! `session-record` add the version byte and the text encoding, which a fuzzer would rarely get right.

use crate::choose_parser;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_coordinator::Token;
use docent_gateway::Session;
use docent_steering::cursor::Cursor;
use docent_steering::page::Page;
use docent_types::codec;
use std::collections::BTreeMap;

pub(crate) fn run(input: &[u8]) {
    let Some((name, bytes)) = choose_parser(input) else { return };
    let text = String::from_utf8_lossy(bytes);
    let record = [&[codec::VERSION], bytes].concat();
    match name {
        "cursor" => cursor(&text),
        "cursor-record" => cursor(&URL_SAFE_NO_PAD.encode(record)),
        "session" => session(&text),
        "session-record" => session(&record.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
        "join" => join_token(&text),
        _ => {}
    }
}

fn cursor(text: &str) {
    let Ok(cursor) = Cursor::parse(text) else { return };
    let token = cursor.token().expect("an accepted cursor is short enough");
    assert_eq!(Cursor::parse(&token).as_ref(), Ok(&cursor));
    let _next_page = Page::new(10, cursor, &[], BTreeMap::new()).finish();
}

fn session(text: &str) {
    let Ok(session) = Session::parse(Some(text)) else { return };
    assert_eq!(Session::parse(Some(&session.token())), Ok(session));
}

fn join_token(text: &str) {
    let Ok(token) = text.parse::<Token>() else { return };
    assert_eq!(token.to_string(), text.to_ascii_lowercase());
}
