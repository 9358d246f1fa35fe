//! Checks that the table of operations matches what the port serves.

use crate::fake_cluster::*;
use crate::http::send;
use bytes::Bytes;
use docent_api::operations::{AccessKind, Operation, Route};
use docent_gateway::identity::principal::Principal;
use prost_types::FileDescriptorSet;

#[test]
fn the_table_lists_every_grpc_method_exactly_once() {
    let descriptors: FileDescriptorSet =
        docent_proto::from_bytes("the descriptors", Bytes::from_static(docent_proto::V1_DESCRIPTORS)).unwrap();
    let mut served: Vec<&str> = descriptors
        .file
        .iter()
        .filter(|file| file.package() == "docent.v1")
        .flat_map(|file| &file.service)
        .flat_map(|service| &service.method)
        .map(|method| method.name())
        .collect();
    served.sort_unstable();

    let mut listed: Vec<&str> = Operation::ALL.iter().flat_map(|operation| operation.rpcs()).copied().collect();
    listed.sort_unstable();
    assert_eq!(listed, served);

    // Only an operation that is declared as a stream ends when the caller's key is revoked.
    for method in descriptors.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method) {
        let operation = Operation::ALL.iter().find(|operation| operation.rpcs().contains(&method.name())).unwrap();
        assert!(!method.server_streaming() || operation.permission().kind == AccessKind::Stream, "{operation:?}");
    }
}

/// Replaces every parameter in a path template with `1`, which is a valid id, name and number.
fn example_path(template: &str) -> String {
    let segments: Vec<String> = template
        .split('/')
        .map(|segment| match segment.split_once('}') {
            Some((_parameter, action)) => format!("1{action}"),
            None => segment.to_owned(),
        })
        .collect();
    segments.join("/")
}

#[tokio::test]
async fn every_route_is_served_and_rejects_a_caller_without_its_permission() {
    let principal = Principal::with_roles(&[]);
    let gateway = FakeCluster::new().gateway().with_principal(principal);
    for route in Route::ALL {
        let spec = route.spec();
        let (status, response) = send(&gateway, spec.method.as_str(), &example_path(spec.path), "").await;
        let expected: &[u16] = match route.operation().permission().roles {
            None => &[200, 503],
            Some(_) => &[403],
        };
        assert!(expected.contains(&status.as_u16()), "{route:?} responded with {status}: {response}");
    }
}
