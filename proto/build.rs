//! Compiles the `.proto` files with protox (pure Rust): no `protoc` is needed on the machine.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind};
use std::fmt::Write;
use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["docent/v1/docent.proto", "docent/internal/internal.proto"];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let set = protox::compile(files, ["."])?;
    let pool = DescriptorPool::from_file_descriptor_set(set.clone())?;
    std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("layouts.rs"), layouts(&pool)?)?;
    // Packed rows and bodies are taken out of the receive buffer without a copy.
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(set)?;
    // The builder has no option to change the codec of the public services, so the generated code is patched.
    let services = Path::new(&std::env::var("OUT_DIR")?).join("docent.v1.rs");
    let code = std::fs::read_to_string(&services)?;
    std::fs::write(&services, code.replace("tonic_prost::ProstCodec", "crate::codec::Bounded"))?;
    // gRPC reflection serves only the public API, with its comments.
    let descriptors = protox::Compiler::new(["."])?
        .include_source_info(true)
        .include_imports(true)
        .open_file(files[0])?
        .encode_file_descriptor_set();
    std::fs::write(services.with_extension("bin"), descriptors)?;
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
