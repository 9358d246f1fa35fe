//! Checks that the public API has only grown since the last release (see CONTRIBUTING.md).
//!
//! `released_grpc.txt` and `released_http.txt` list every element of the released API on a line of its own. Only a
//! release rewrites them, with `make record-release`.
//!
//! | module | contents |
//! |---|---|
//! | `surface` | the list of elements, and the rules that compare two lists |
//! | `grpc` | the elements of the protobuf descriptors |
//! | `http` | the elements of the OpenAPI document |

mod grpc;
mod http;
mod surface;

use docent_node::NodeSettings;
use docent_node::startup::algorithm_registry;
use std::path::Path;
use surface::ApiSurface;

/// The variable that makes the tests record the current API as the released one.
const RECORD_VARIABLE: &str = "DOCENT_RECORD_RELEASE";

fn assert_compatible_with_release(file_name: &str, current: &ApiSurface) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/api_compatibility").join(file_name);
    if std::env::var_os(RECORD_VARIABLE).is_some() {
        std::fs::write(&path, current.to_text()).unwrap();
    }
    let released = std::fs::read_to_string(&path).unwrap();
    assert!(!released.is_empty(), "{file_name} is empty");
    let breaking_changes = current.breaking_changes_since(&released);
    assert!(
        breaking_changes.is_empty(),
        "these changes would break clients of the last release; keep what exists, and add something optional beside \
         it:\n{}",
        breaking_changes.join("\n")
    );
}

#[test]
fn the_released_grpc_api_has_only_grown() {
    assert_compatible_with_release("released_grpc.txt", &grpc::describe(&grpc::current_descriptors()));
}

#[test]
fn the_released_http_api_has_only_grown() {
    let document = docent_api::plain_document(&algorithm_registry(), NodeSettings::default().gateway.node_limits());
    assert_compatible_with_release("released_http.txt", &http::describe(&document));
}
