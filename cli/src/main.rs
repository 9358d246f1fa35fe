//! The entry point of the `docent` binary.

/// glibc's allocator needs more CPU time, and mimalloc keeps more free memory. The options are in `allocator_options.c`.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    docent_commands::cli::main(&docent::commands::DocentBinary)
}
