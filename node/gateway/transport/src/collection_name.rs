//! Finds the collection that a request names, in the header `docent-collection` or the query parameter `collection`.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use docent_types::collection::COLLECTION_HEADER;
use docent_types::{CollectionName, Error, Result};

/// Returns the name, and removes its parameter from the query string, so that every route accepts it.
///
/// # Errors
/// `Invalid` for a malformed or empty name, and for two different names.
pub(crate) fn take_collection_name(request: &mut Request) -> Result<Option<CollectionName>> {
    let query_names = take_from_query(request.uri_mut())?;
    sole_name(query_names, request.headers())
}

/// Returns the name if there is a valid one, and leaves the request as it is.
pub(crate) fn peek_collection_name(uri: &Uri, headers: &HeaderMap) -> Option<CollectionName> {
    let query_names = take_from_query(&mut uri.clone()).ok()?;
    sole_name(query_names, headers).ok()?
}

fn sole_name(mut names: Vec<String>, headers: &HeaderMap) -> Result<Option<CollectionName>> {
    for value in headers.get_all(COLLECTION_HEADER) {
        names.push(String::from_utf8_lossy(value.as_bytes()).into_owned());
    }
    names.dedup();
    if names.len() > 1 {
        return Err(Error::invalid("collection", "the request names different collections; name only one"));
    }
    names.pop().map(CollectionName::new).transpose()
}

fn take_from_query(uri: &mut Uri) -> Result<Vec<String>> {
    const PREFIX: &str = "collection=";
    let Some(query) = uri.query().filter(|query| query.contains(PREFIX)) else { return Ok(Vec::new()) };
    let (own, others): (Vec<&str>, Vec<&str>) = query.split('&').partition(|pair| pair.starts_with(PREFIX));
    let names = form_urlencoded::parse(own.join("&").as_bytes()).map(|(_, name)| name.into_owned()).collect();

    let rest = format!("{}?{}", uri.path(), others.join("&"));
    let rebuilt = axum::http::uri::Builder::from(uri.clone()).path_and_query(rest).build();
    *uri = rebuilt.map_err(|_| Error::invalid("path", "the path and the query string are malformed"))?;
    Ok(names)
}
