//! Renders the reference page `docs/reference/api.md` from the table of operations.

use crate::operations::{GROUPS, Operation};
use crate::route::RouteSpec;

/// A route that begins with this many inputs of an earlier one refers to that.
const MIN_SHARED_INPUTS: usize = 10;

const INTRODUCTION: &str = "\
# API operations

<!-- Generated from cluster/api/src/operations/table.rs. After changing the table, run:
     DOCENT_UPDATE_DOCS=1 cargo test -p docent-api the_reference_page_is_up_to_date -->

Every node serves these operations on its query port. An operation's name is the `method` label of the request metrics.
A route is followed by its query parameters, and by `If-Match` if it accepts that header. The OpenAPI document at
`/v1/openapi.json` describes the bodies, and [`docent.v1`](../../proto/docent/v1/docent.proto) the gRPC methods.
[The HTTP API](http.md) has the rules that they share.

A caller's [API key](../security.md) must have one of the roles that an operation needs, or `admin`. The column *audit* names
the file of the audit log that records each call. A *browser credential* is a publishable key or a user token; pages may
call those routes [from other origins](../browsers.md). An operation acts in the request's [collection](../collections.md).
";

/// Renders all operations and their routes as Markdown.
pub fn reference_page() -> String {
    let mut page = INTRODUCTION.to_owned();
    let mut described_routes = Vec::new();
    for group in GROUPS {
        page += &format!("\n## {}\n\n", group.description);
        page += "| operation | HTTP | gRPC | roles | audit | description |\n|---|---|---|---|---|---|\n";
        for operation in group.operations {
            page += &operation_row(*operation, &mut described_routes);
        }
    }
    page
}

/// The inputs of a route that the page has listed.
struct DescribedRoute {
    operation_name: &'static str,
    inputs: Vec<&'static str>,
}

fn operation_row(operation: Operation, described_routes: &mut Vec<DescribedRoute>) -> String {
    let permission = operation.permission();
    let mut roles = permission.describe_roles().trim_start_matches("the role ").to_owned();
    if permission.is_open_to_browsers {
        roles += ", or a browser credential";
    }
    if permission.needs_cluster_key() {
        roles += ", on a key of the cluster";
    }
    let audit = permission.audit.map_or("", |category| category.name());
    let rpcs = code_list(operation.rpcs().iter().copied());
    let mut routes = Vec::new();
    for route in operation.routes() {
        routes.push(describe_route(operation.name(), &route.spec(), described_routes));
    }
    let routes = routes.join("; ");
    format!("| `{}` | {routes} | {rpcs} | {roles} | {audit} | {} |\n", operation.name(), operation.description())
}

fn describe_route(operation_name: &'static str, route: &RouteSpec, earlier: &mut Vec<DescribedRoute>) -> String {
    let mut text = format!("`{} {}`", route.method.as_str(), route.path);
    let mut inputs: Vec<&str> = route.query_parameters.iter().map(|parameter| parameter.name).collect();
    if route.accepts_if_match {
        inputs.push("If-Match");
    }
    let shared_count = |other: &DescribedRoute| inputs.iter().zip(&other.inputs).take_while(|(a, b)| a == b).count();
    if let Some(other) = earlier.iter().find(|other| shared_count(other) >= MIN_SHARED_INPUTS) {
        let count = shared_count(other);
        let further = code_list(inputs[count..].iter().copied());
        let further = if further.is_empty() { further } else { format!("; {further}") };
        text += &format!(" (those of `{}` up to `{}`{further})", other.operation_name, inputs[count - 1]);
    } else if !inputs.is_empty() {
        text += &format!(" ({})", code_list(inputs.iter().copied()));
        earlier.push(DescribedRoute { operation_name, inputs });
    }
    text
}

/// Formats names as a comma-separated list of code spans.
fn code_list<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let spans: Vec<String> = names.map(|name| format!("`{name}`")).collect();
    spans.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_page_is_up_to_date() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/api.md");
        let page = reference_page();
        if std::env::var("DOCENT_UPDATE_DOCS").is_ok_and(|value| value == "1") {
            std::fs::write(path, &page).unwrap();
        }
        let committed_page = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed_page == page,
            "docs/reference/api.md is stale; run this test with DOCENT_UPDATE_DOCS=1 to rewrite it"
        );
    }
}
