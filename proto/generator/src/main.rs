//! `make proto`: compiles the `.proto` files into `proto/generated`. It uses protox, so no `protoc` is needed.

mod json_messages;

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use std::fmt::Write;
use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    std::env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))?;
    let output_dir = Path::new("generated");
    let files = ["docent/v1/docent.proto", "docent/internal/internal.proto"];
    let set = protox::compile(files, ["."])?;
    let pool = DescriptorPool::from_file_descriptor_set(set)?;
    std::fs::write(output_dir.join("layouts.rs"), layouts(&pool)?)?;
    std::fs::write(output_dir.join("client_methods.rs"), client_methods(&pool)?)?;
    std::fs::write(output_dir.join("server_methods.rs"), server_methods(&pool)?)?;
    // Packed rows and bodies are taken out of the receive buffer without a copy.
    let builder =
        tonic_prost_build::configure().out_dir(output_dir).emit_rerun_if_changed(false).bytes(".").btree_map(".");
    builder.clone().compile_fds(protox::compile([files[1]], ["."])?)?;
    json_messages::derive_serialize(builder)
        .build_client(false)
        .build_server(false)
        .compile_fds(protox::compile([files[0]], ["."])?)?;

    // gRPC reflection serves only the public API, with its comments.
    let descriptors = protox::Compiler::new(["."])?
        .include_source_info(true)
        .include_imports(true)
        .open_file(files[0])?
        .encode_file_descriptor_set();
    std::fs::write(output_dir.join("docent.v1.bin"), descriptors)?;
    Ok(())
}

/// Generates the tables of `src/decoded_size.rs`: a layout for each message of `docent.v1`, and each method's request.
fn layouts(pool: &DescriptorPool) -> Result<String, std::fmt::Error> {
    let messages: Vec<_> = pool.all_messages().filter(|message| message.package_name() == "docent.v1").collect();
    let index_of = |name: &str| messages.iter().position(|message| message.full_name() == name);

    let mut code = String::from("static LAYOUTS: &[&[FieldLayout]] = &[\n");
    for message in &messages {
        code.push_str("&[");
        for field in message.fields() {
            let number = field.number();
            let entry_bytes = entry_bytes(&field);
            let layout = field.kind().as_message().and_then(|inner| index_of(inner.full_name()));
            write!(code, "FieldLayout {{ number: {number}, entry_bytes: {entry_bytes}, layout: {layout:?} }},")?;
        }
        code.push_str("],\n");
    }

    code.push_str("];\nstatic REQUEST_LAYOUTS: &[(&str, usize)] = &[\n");
    for service in pool.services() {
        for method in service.methods() {
            if let Some(layout) = index_of(method.input().full_name()) {
                writeln!(code, "(\"/{}/{}\", {layout}),", service.full_name(), method.name())?;
            }
        }
    }
    code.push_str("];\n");
    Ok(code)
}

/// Returns a Rust expression for the bytes that one more entry of a field takes in its list or map.
fn entry_bytes(field: &FieldDescriptor) -> String {
    let size_of = |kind: Kind| match kind {
        Kind::Message(message) => format!("size_of::<crate::v1::{}>()", message.name()),
        _ => "size_of::<String>()".to_owned(),
    };
    match field.kind() {
        // The nodes of a B-tree may be half empty.
        Kind::Message(entry) if field.is_map() => {
            format!("2 * (size_of::<String>() + {})", size_of(entry.map_entry_value_field().kind()))
        }
        kind if field.is_list() => size_of(kind),
        _ => "0".to_owned(),
    }
}

/// Generates the methods of `src/client.rs`, with the comments of their RPCs.
fn client_methods(pool: &DescriptorPool) -> Result<String, std::fmt::Error> {
    let mut code = String::from("impl DocentClient {\n");
    for service in pool.services().filter(|service| service.package_name() == "docent.v1") {
        let file = service.parent_file_descriptor_proto();
        for method in service.methods() {
            assert!(!method.is_client_streaming(), "the client cannot stream the requests of {}", method.name());
            let mut locations = file.source_code_info.iter().flat_map(|info| &info.location);
            if let Some(location) = locations.find(|location| location.path == method.path())
                && !location.leading_comments().is_empty()
            {
                writeln!(code, "#[doc = {:?}]", location.leading_comments())?;
            }

            let name = snake_case(method.name());
            let path = format!("/{}/{}", service.full_name(), method.name());
            let input = format!("crate::v1::{}", method.input().name());
            let mut output = format!("crate::v1::{}", method.output().name());
            let mut kind = "unary";
            if method.is_server_streaming() {
                output = format!("ResponseStream<{output}>");
                kind = "server_streaming";
            }
            writeln!(code, "pub fn {name}(&mut self, request: impl IntoRequest<{input}>) -> GrpcCall<{output}> {{")?;
            writeln!(code, "    self.{kind}({path:?}, request.into_request())\n}}")?;
        }
    }
    code.push_str("}\n");
    Ok(code)
}

/// Generates the trait of `src/server.rs`, and the function that finds one of its methods by path.
fn server_methods(pool: &DescriptorPool) -> Result<String, std::fmt::Error> {
    let mut declarations = String::new();
    let mut match_arms = String::new();
    for service in pool.services().filter(|service| service.package_name() == "docent.v1") {
        for method in service.methods() {
            let name = snake_case(method.name());
            let input = format!("crate::v1::{}", method.input().name());
            let mut output = format!("crate::v1::{}", method.output().name());
            let mut kind = "Unary";
            let mut encode = "encode_response";
            if method.is_server_streaming() {
                output = format!("GrpcStream<{output}>");
                kind = "Streaming";
                encode = "encode_stream";
            }
            // The gateway encodes these pages itself, with `src/event_page.rs`.
            if method.output().name() == "EventPage" {
                output = "GrpcStream<Bytes>".to_owned();
                encode = "std::convert::identity";
            }
            writeln!(declarations, "async fn {name}(&self, request: {input}) -> GrpcResult<{output}>;")?;

            let path = format!("/{}/{}", service.full_name(), method.name());
            let call = format!("{encode}(service.{name}(decode_request(bytes)?))");
            writeln!(match_arms, "{path:?} => GrpcMethod::{kind}(|service, bytes| Ok({call})),")?;
        }
    }
    Ok(format!(
        "/// The methods of `docent.v1.Docent`.\n\
         #[tonic::async_trait]\n\
         pub trait Docent: Send + Sync {{\n{declarations}}}\n\
         fn find_method(path: &str) -> Option<GrpcMethod> {{\n\
         Some(match path {{\n{match_arms}_ => return None,\n}})\n}}\n"
    ))
}

/// Turns `ListApiKeys` into `list_api_keys`.
fn snake_case(name: &str) -> String {
    let mut converted = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(letter.to_ascii_lowercase());
    }
    converted
}
