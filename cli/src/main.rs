//! The entry point of the `docent` binary.

/// With glibc's allocator, allocation took a sixth of an import's CPU time (Gowalla, 3 replicas). mimalloc needs less.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Configures the allocator to return free memory to the kernel after one second, in ranges of 64 KiB or more.
///
/// By default it waits for four seconds and returns only whole huge pages, so what a training job has freed stays
/// resident wherever a cached value lies within the same 2 MiB (decision 0120).
fn configure_allocator() {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_min_size, 64);
}

fn main() -> std::process::ExitCode {
    configure_allocator();
    docent_commands::cli::main(&docent::commands::DocentBinary)
}
