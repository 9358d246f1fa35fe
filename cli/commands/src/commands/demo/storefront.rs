//! Serves the invented shop's pages on loopback. Like a real shop, it has its own origin, includes each row with a
//! script tag, and reports orders from its server. No text from a request or from the cluster's catalog enters a page.

use super::catalog::{DEPARTMENTS, Product};
use super::shop::{find_product, product_id};
use super::shop_backend::{self, BASKET_ROWS, HOME_ROWS, PRODUCT_ROWS, ShopRow};
use super::{CALL_TIMEOUT, visitors};
use crate::error::{CliError, Result};
use crate::local::access;
use crate::local::layout::LocalClusterLayout;
use docent_client::ClusterClient;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, COOKIE, HeaderMap, HeaderValue, SET_COOKIE};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

const PAGE_TEMPLATE: &str = include_str!("storefront.html");
const DRAWINGS: &str = include_str!("drawings.svg");
const HTML: &str = "text/html; charset=utf-8";
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const MAX_CONNECTIONS: usize = 64;
/// A connection carries one request, and is closed when this time has passed.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// An order must have this header, which a browser does not let the pages of other origins send.
const ORDER_HEADER: &str = "x-order";
const MAX_BASKET_PRODUCTS: usize = 50;

/// The shop's web server.
pub(super) struct Storefront {
    pub address: SocketAddr,
    listener: TcpListener,
    cluster: ClusterClient,
    /// The address of the first node, which ends in a slash.
    node_url: String,
    publishable_key: String,
}

impl Storefront {
    /// Listens on the cluster's base port, or on any port if that is taken, and sets up the rows.
    pub(super) async fn open(layout: &LocalClusterLayout) -> Result<Storefront> {
        let addresses = [layout.topology.base_port, 0].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let cannot_listen = |error: std::io::Error| CliError::failed(format!("cannot serve the shop: {error}"));
        let listener = TcpListener::bind(addresses.as_slice()).await.map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;

        let cluster = layout.client(1, CALL_TIMEOUT)?;
        let origins = vec![format!("http://{address}"), format!("http://localhost:{}", address.port())];
        let publishable_key = shop_backend::set_up_rows(&cluster, origins).await?;
        Ok(Storefront { address, listener, cluster, node_url: access::console_url(layout), publishable_key })
    }

    /// Serves pages and sends invented visitors, until the future is dropped.
    pub(super) async fn run(&self) {
        let mut simulation = Box::pin(visitors::simulate(&self.cluster));
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = &mut simulation => return,
                accepted = self.listener.accept(), if connections.len() < MAX_CONNECTIONS => {
                    if let Ok((socket, _)) = accepted {
                        connections.push(self.serve_connection(socket));
                    }
                }
                Some(()) = connections.next() => {}
            }
        }
    }

    async fn serve_connection(&self, socket: TcpStream) {
        let service = hyper::service::service_fn(move |request: Request<Incoming>| async move {
            Ok::<_, Infallible>(self.respond(request).await)
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(socket), service);
        // Browsers open connections that they never use, and close others early.
        let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Response<String> {
        let (head, _) = request.into_parts();
        let (folder, id) = head.uri.path().rsplit_once('/').unwrap_or_default();
        let is_order = head.method == Method::POST && head.headers.contains_key(ORDER_HEADER);
        match (folder, find_product(id)) {
            ("", _) if id.is_empty() => self.page("<h1>Something for every hobby</h1>", HOME_ROWS, ""),
            ("", _) if id == "basket" && is_order => self.order(&head.headers).await,
            ("", _) if id == "basket" => {
                let basket = read_basket(&head.headers);
                let ids: Vec<String> = basket.iter().map(|product| product_id(product.title)).collect();
                self.page(&basket_html(&basket), BASKET_ROWS, &format!(r#"data-cart="{}""#, ids.join(",")))
            }
            ("/products", Some(product)) => {
                let item_option = format!(r#"data-item="{}""#, product_id(product.title));
                self.page(&product_html(product), PRODUCT_ROWS, &item_option)
            }
            ("/pictures", Some(product)) => response(StatusCode::OK, "image/svg+xml", picture_svg(product)),
            _ => response(StatusCode::NOT_FOUND, PLAIN_TEXT, "The shop has no such page.".to_owned()),
        }
    }

    /// Returns a page with `rows` below `top_html`. `page_option` tells them the page's product or basket.
    fn page(&self, top_html: &str, rows: &[ShopRow], page_option: &str) -> Response<String> {
        let mut content = top_html.to_owned();
        for row in rows {
            content += &format!(
                r#"
<script async src="{}row.js" data-key="{}" data-scenario="{}" data-heading="{}"
  {page_option} data-link="/products/{{id}}" data-currency="EUR" data-reasons="{}"></script>"#,
                self.node_url,
                self.publishable_key,
                row.scenario,
                row.heading,
                row.is_personal()
            );
        }
        let mut links = String::new();
        for department in DEPARTMENTS {
            let first_id = product_id(department.categories[0].titles[0]);
            links += &format!(r#"<a href="/products/{first_id}">{}</a>"#, department.name);
        }
        let html = PAGE_TEMPLATE
            .replace("{{console_url}}", &self.node_url)
            .replace("{{departments}}", &links)
            .replace("{{content}}", &content);
        response(StatusCode::OK, HTML, html)
    }

    /// Orders the basket for the visitor whose id the rows have put into a cookie, and empties it.
    async fn order(&self, headers: &HeaderMap) -> Response<String> {
        let basket = read_basket(headers);
        if basket.is_empty() {
            return response(StatusCode::CONFLICT, PLAIN_TEXT, "Your basket is empty.".to_owned());
        }
        let (user_id, receipt) = match read_cookie(headers, "docent_visitor") {
            Some(id) => (format!("publishable:{id}"), "Ordered. What you found in a row counts for that row."),
            None => (String::new(), "Ordered. Without the cookie, it counts for no row."),
        };
        match shop_backend::report_order(&self.cluster, &user_id, &basket).await {
            Ok(()) => {
                let mut confirmation = response(StatusCode::OK, PLAIN_TEXT, receipt.to_owned());
                let empty_basket = HeaderValue::from_static("demo_basket=; Max-Age=0; Path=/");
                confirmation.headers_mut().insert(SET_COOKIE, empty_basket);
                confirmation
            }
            Err(failure) => {
                response(StatusCode::BAD_GATEWAY, PLAIN_TEXT, format!("The order failed: {}", failure.error.message))
            }
        }
    }
}

fn read_cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get(COOKIE)?.to_str().ok()?;
    cookies.split("; ").find_map(|cookie| cookie.strip_prefix(name)?.strip_prefix('='))
}

/// Returns the products in the basket, whose ids the pages keep in a cookie.
fn read_basket(headers: &HeaderMap) -> Vec<Product> {
    let ids = read_cookie(headers, "demo_basket").unwrap_or_default();
    ids.split('|').take(MAX_BASKET_PRODUCTS).filter_map(find_product).collect()
}

fn basket_html(basket: &[Product]) -> String {
    if basket.is_empty() {
        return "<h1>Your basket is empty</h1>".to_owned();
    }
    let mut lines = String::new();
    let mut total = 0.0_f32;
    for product in basket {
        let title = product.title;
        let id = product_id(title);
        let remove_button = format!(r#"<button data-remove="{id}" aria-label="Remove {title}">Remove</button>"#);
        lines += &format!("<li>{title}, €{:.2} {remove_button}</li>", product.price());
        total += product.price();
    }
    format!(
        r#"<h1>Your basket</h1><ul>{lines}</ul>
<button id="order">Order for €{total:.2}</button><p id="receipt" role="status"></p>"#
    )
}

fn product_html(product: Product) -> String {
    format!(
        r#"<div class="product"><img src="/pictures/{}" alt="" width="240" height="240">
<div><h1>{}</h1><p>€{:.2}</p><button id="add">Add to basket</button></div></div>"#,
        product_id(product.title),
        product.title,
        product.price()
    )
}

/// Draws the product's category in its department's colour, which is darker for a dearer product.
fn picture_svg(product: Product) -> String {
    let hue = product.department.hue;
    let lightness = 86 - 16 * product.price_level;
    let drawing_id = product_id(product.category.name);
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="-6 -6 36 36">{DRAWINGS}
<path d="M-6-6h36v36H-6z" fill="hsl({hue},50%,92%)"/>
<use href="#{drawing_id}" fill="hsl({hue},55%,{lightness}%)" fill-rule="evenodd" stroke="hsl({hue},45%,24%)"
  stroke-width="0.7" stroke-linecap="round" stroke-linejoin="round"/></svg>"##
    )
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
