//! Tests how the query port serves the console's files: access, caching, compression and the content security policy.

use crate::fake_cluster::*;
use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::{Request, Response};
use docent_gateway::GatewaySettings;
use docent_transport::{ConsoleFiles, ListenScope};
use std::io::Read;
use std::sync::Arc;
use tower::ServiceExt;

const PAGE: &[u8] = b"<!doctype html>";
const SCRIPT: &[u8] = b"console.log(1)";

/// Returns a port that requires keys.
fn port_with_console(settings: GatewaySettings) -> Router {
    let gateway = FakeCluster::new().gateway_with(settings);
    let files = ConsoleFiles::from([("index.html", PAGE), ("assets/index-1a2b.js", SCRIPT), ("row.js", SCRIPT)]);
    let api = docent_transport::service(gateway.clone(), Arc::new(String::new), ListenScope::Network);
    docent_transport::console::add_routes(api, &gateway, &files)
}

async fn get(port: &Router, path: &str, headers: &[(&str, &str)]) -> Response<Bytes> {
    let mut request = Request::get(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let (head, body) = port.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
    Response::from_parts(head, axum::body::to_bytes(body, usize::MAX).await.unwrap())
}

fn header<'a>(response: &'a Response<Bytes>, name: &str) -> &'a str {
    response.headers()[name].to_str().unwrap()
}

#[tokio::test]
async fn only_the_files_of_the_console_need_no_key() {
    let port = port_with_console(settings());
    assert_eq!(get(&port, "/", &[]).await.body(), PAGE);
    assert_eq!(get(&port, "/assets/index-1a2b.js", &[]).await.body(), SCRIPT);
    for path in ["/v1/caller", "/v1/overview", "/assets/missing.js", "/assets/../v1/overview"] {
        assert_eq!(get(&port, path, &[]).await.status(), 401, "{path}");
    }
}

#[tokio::test]
async fn the_page_is_revalidated_and_hashed_files_are_compressed_and_kept() {
    let port = port_with_console(settings());
    let page = get(&port, "/", &[]).await;
    assert_eq!(header(&page, "content-type"), "text/html; charset=utf-8");
    assert_eq!(header(&page, "cache-control"), "no-cache");
    assert_eq!(get(&port, "/", &[("if-none-match", header(&page, "etag"))]).await.status(), 304);

    let script = get(&port, "/assets/index-1a2b.js", &[("accept-encoding", "br, gzip")]).await;
    assert_eq!(header(&script, "content-type"), "text/javascript; charset=utf-8");
    assert_eq!(header(&script, "content-encoding"), "gzip");
    assert!(header(&script, "cache-control").contains("immutable"));
    let mut decompressed = Vec::new();
    flate2::read::GzDecoder::new(&script.body()[..]).read_to_end(&mut decompressed).unwrap();
    assert_eq!(decompressed, SCRIPT);
    assert_eq!(get(&port, "/", &[("if-none-match", header(&script, "etag"))]).await.status(), 200);
}

#[tokio::test]
async fn the_policy_allows_other_origins_only_for_pictures_and_only_by_a_setting_or_the_viewers_choice() {
    let page = get(&port_with_console(settings()), "/", &[]).await;
    let policy = header(&page, "content-security-policy");
    for directive in ["default-src 'none';", "script-src 'self';", "connect-src 'self';", "frame-ancestors 'none'"] {
        assert!(policy.contains(directive), "{policy}");
    }
    assert!(!policy.contains("unsafe") && !policy.contains("http"), "{policy}");

    let allowing = |origin: &str| GatewaySettings { console_image_origins: vec![origin.to_owned()], ..settings() };
    let page = get(&port_with_console(allowing("https://cdn.example")), "/", &[]).await;
    assert!(header(&page, "content-security-policy").contains("img-src 'self' data: https://cdn.example;"));
    assert!(allowing("https://cdn.example").validate(0).is_ok());
    assert!(allowing("https://cdn.example;script-src").validate(0).is_err());

    let cookie = "a=b; docent_picture_origins=*|https:|https://*.a|https://a *|https://a,b|https://cdn.example; c=d";
    let page = get(&port_with_console(settings()), "/", &[("cookie", cookie)]).await;
    assert_eq!(header(&page, "content-security-policy"), policy.replace("data:", "data: https://cdn.example"));
}

#[tokio::test]
async fn other_sites_may_load_only_the_script_of_the_row() {
    let port = port_with_console(settings());
    for (path, policy) in [("/row.js", "cross-origin"), ("/assets/index-1a2b.js", "same-origin")] {
        let script = get(&port, path, &[("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "script")]).await;
        assert_eq!(header(&script, "cross-origin-resource-policy"), policy);
    }
}
