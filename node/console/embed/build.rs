//! Recompiles the crate when the bundle changes. The compiler alone would not notice a file that was added.

fn main() {
    println!("cargo::rerun-if-changed=dist");
}
