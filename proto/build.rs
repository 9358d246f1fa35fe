//! Compiles the `.proto` files with protox (pure Rust): no `protoc` is needed on the machine.

use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["docent/v1/docent.proto", "docent/internal/internal.proto"];
    files.iter().for_each(|file| println!("cargo:rerun-if-changed={file}"));
    let set = protox::compile(files, ["."])?;
    // Packed rows and bodies are taken out of the receive buffer without a copy.
    tonic_prost_build::configure().bytes(".").btree_map(".").compile_fds(set)?;
    // The builder cannot be told another codec for the services of clients.
    let services = Path::new(&std::env::var("OUT_DIR")?).join("docent.v1.rs");
    let code = std::fs::read_to_string(&services)?;
    std::fs::write(&services, code.replace("tonic_prost::ProstCodec", "crate::codec::Bounded"))?;
    // For reflection: the clients' interface alone, with its comments.
    let descriptors = protox::Compiler::new(["."])?
        .include_source_info(true)
        .include_imports(true)
        .open_file(files[0])?
        .encode_file_descriptor_set();
    std::fs::write(services.with_extension("bin"), descriptors)?;
    Ok(())
}
