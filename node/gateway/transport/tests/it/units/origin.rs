//! Tests the rejection of cross-site requests.

use docent_transport::origin::{AllowedHosts, rejection_for};

type Headers = [(&'static str, &'static str)];

fn status_of(method: &str, headers: &Headers) -> u16 {
    let mut request = axum::http::Request::builder().method(method).uri("/v1/events");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let hosts = AllowedHosts::Local(["docent.example".to_owned()].into());
    rejection_for(&hosts, &request.body(()).unwrap(), false).map_or(200, |(_, status)| status.as_u16())
}

#[test]
fn cross_site_writes_and_rebound_host_names_are_rejected() {
    let host = ("host", "127.0.0.1:7501");
    let cases: &[(&str, &Headers, u16)] = &[
        ("POST", &[host, ("content-type", "text/plain"), ("origin", "https://evil.example")], 403),
        ("POST", &[host, ("content-type", "application/x-www-form-urlencoded"), ("origin", "null")], 403),
        ("DELETE", &[host, ("origin", "http://127.0.0.1:3000")], 403),
        ("POST", &[host, ("sec-fetch-site", "cross-site")], 403),
        ("POST", &[host, ("sec-fetch-site", "same-site")], 403),
        ("POST", &[host, ("content-type", "text/plain;charset=UTF-8")], 415),
        ("POST", &[host, ("content-type", "Multipart/Form-Data; boundary=x")], 415),
        ("POST", &[("host", "evil.example:7501"), ("origin", "http://evil.example:7501")], 421),
        ("GET", &[("host", "evil.example")], 421),
        ("POST", &[("host", "evil.example"), ("sec-fetch-site", "same-origin")], 421),
        ("POST", &[host, ("origin", "http://evil.example"), ("x-forwarded-host", "evil.example")], 403),
        ("GET", &[host, ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "image")], 403),
        ("GET", &[host, ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "empty")], 403),
    ];
    for (method, headers, status) in cases {
        assert_eq!(status_of(method, headers), *status, "{method} {headers:?}");
    }
}

#[test]
fn the_console_works_behind_a_proxy_that_replaces_the_host() {
    let host = ("host", "127.0.0.1:7501");
    let over_tls = [host, ("origin", "https://ops.example"), ("sec-fetch-site", "same-origin")];
    let over_plain_http = [host, ("origin", "http://docent.example"), ("x-forwarded-host", "docent.example")];
    assert_eq!(status_of("POST", &over_tls), 200);
    assert_eq!(status_of("POST", &over_plain_http), 200);
}

#[test]
fn clients_other_than_browsers_need_no_special_headers() {
    let host = ("host", "localhost:7501");
    let cases: &[(&str, &Headers)] = &[
        ("POST", &[]),
        ("POST", &[host, ("content-type", "application/x-www-form-urlencoded")]),
        ("PUT", &[host, ("content-type", "application/json")]),
        ("POST", &[host, ("origin", "http://localhost:7501"), ("sec-fetch-site", "same-origin")]),
        ("GET", &[host, ("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document")]),
        ("POST", &[("host", "docent.example:80")]),
    ];
    for (method, headers) in cases {
        assert_eq!(status_of(method, headers), 200, "{method} {headers:?}");
    }
}
