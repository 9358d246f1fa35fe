// The defaults of jemalloc, which the environment variable `_RJEM_MALLOC_CONF` overrides. jemalloc reads this symbol
// before `main`, and Rust could export it only with `unsafe`.

#ifdef __APPLE__
// macOS has neither a background thread nor huge pages, and jemalloc would complain about both at every start.
const char *_rjem_malloc_conf = "dirty_decay_ms:1000";
#else
// A thread returns free pages to the kernel within a second, even in an idle process. Huge pages are used wherever the
// process allows them. There is one arena for each processor instead of four, because each keeps partly used pages.
const char *_rjem_malloc_conf =
    "background_thread:true,max_background_threads:1,dirty_decay_ms:1000,thp:always,narenas_ratio:1";
#endif
