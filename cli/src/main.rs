//! The entry point of the `docent` binary.

/// With glibc's allocator, allocation took a sixth of an import's CPU time (Gowalla, 3 replicas). mimalloc needs less.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    docent_commands::cli::main(&docent::commands::DocentBinary)
}
