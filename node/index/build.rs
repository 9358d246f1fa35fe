//! Compiles faiss's HNSW index and its 4-bit fast scan, and no other part of faiss, from the sources that the
//! `faiss-sys` package ships.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    #[cfg(feature = "faiss")]
    faiss::compile()?;
    Ok(())
}

#[cfg(feature = "faiss")]
mod faiss {
    use std::error::Error;
    use std::path::{Path, PathBuf};
    use std::process::Command;
    use std::{env, fs};

    const SHIM: &str = "src/hnsw/shim.cpp";
    const INCLUDE_DIR: &str = "src/hnsw/include";

    /// A package that depends on `faiss-sys` alone, in the version that the workspace pins.
    const PROBE: &str = r#"
        package = { name = "probe", edition = "2024" }
        lib = { path = "lib.rs" }
        dependencies = { faiss-sys = "=0.7.0" }
        workspace = {}
    "#;

    pub(super) fn compile() -> Result<(), Box<dyn Error>> {
        println!("cargo::rerun-if-changed={SHIM}");
        println!("cargo::rerun-if-changed={INCLUDE_DIR}");
        let mut build = cc::Build::new();
        build.cpp(true).std("c++17").file(SHIM).include(INCLUDE_DIR).include(sources()?).opt_level(3).warnings(false);
        build.define("NDEBUG", None).define("FINTEGER", "int");
        // Drops unreachable code before it is optimised. With compilers other than GCC, the linker drops it instead.
        build.flag_if_supported("-fwhole-program");
        if env::var("CARGO_CFG_TARGET_ARCH")? == "x86_64" {
            // faiss picks its SIMD code at compile time and would use SSE2 otherwise; v3 is AVX2. Callers check
            // `can_run_faiss` first. On Arm it uses NEON without a flag.
            build.flag("-march=x86-64-v3");
        }
        build.try_compile("docent_faiss")?;
        Ok(())
    }

    /// Asks cargo where the sources are, because `faiss-sys` does not export their path. A probe package is used
    /// because the metadata of this workspace would require downloading every test dependency.
    fn sources() -> Result<PathBuf, Box<dyn Error>> {
        let probe = Path::new(&env::var("OUT_DIR")?).join("Cargo.toml");
        fs::write(&probe, PROBE)?;
        let output = Command::new(env::var("CARGO")?)
            .args(["metadata", "--offline", "--format-version=1", "--manifest-path"])
            .arg(probe)
            .output()?;
        // Only one string is needed, which does not justify compiling a JSON parser for this script.
        let metadata = String::from_utf8(output.stdout)?;
        let packages = metadata.split('"').filter_map(|text| text.strip_suffix("/Cargo.toml"));
        let source_dir = packages.map(|dir| Path::new(dir).join("faiss")).find(|dir| dir.is_dir());
        let stderr = String::from_utf8_lossy(&output.stderr);
        source_dir.ok_or_else(|| format!("cargo did not find the sources of faiss-sys: {stderr}").into())
    }
}
