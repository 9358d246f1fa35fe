/* A library that is preloaded into a simulation. It replaces all randomness with a stream that is seeded from
 * DOCENT_SIM_SEED, and freezes the clocks.
 *
 * This makes std's hash keys, the thread-local generators of other crates and tokio's scheduling reproducible. Docent
 * itself gets time, network and disks from the simulation. CLOCK_PROCESS_CPUTIME_ID is left alone, so that a run can
 * measure its CPU time. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/personality.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/types.h>
#include <time.h>
#include <unistd.h>

#define FD_MAX 4096
/* 2026-01-01T00:00:00Z; the simulated wall clock begins there too. */
#define WALL_S 1767225600
#define MONOTONIC_S 100000

static uint64_t state;
static int is_seeded;
static char is_random_fd[FD_MAX];

/* Re-executes the process without address space randomization, because some hashers are seeded from addresses. */
__attribute__((constructor)) static void disable_address_randomization(int argc, char **argv, char **envp) {
    (void)argc;
    int persona = personality(0xffffffff);
    if (persona == -1 || persona & ADDR_NO_RANDOMIZE || !getenv("DOCENT_SIM_SEED")) return;
    if (personality(persona | ADDR_NO_RANDOMIZE) == -1) return;
    execve("/proc/self/exe", argv, envp);
}

/* SplitMix64. */
static uint64_t next_random(void) {
    if (!is_seeded) {
        const char *seed = getenv("DOCENT_SIM_SEED");
        state = seed ? strtoull(seed, NULL, 10) : 0;
        is_seeded = 1;
    }
    uint64_t z = __atomic_add_fetch(&state, 0x9E3779B97F4A7C15ull, __ATOMIC_RELAXED);
    z = (z ^ (z >> 30)) * 0xBF58476D1CE4E5B9ull;
    z = (z ^ (z >> 27)) * 0x94D049BB133111EBull;
    return z ^ (z >> 31);
}

static void fill_random(void *out, size_t bytes) {
    unsigned char *cursor = out;
    while (bytes > 0) {
        uint64_t word = next_random();
        size_t step = bytes < sizeof word ? bytes : sizeof word;
        memcpy(cursor, &word, step);
        cursor += step;
        bytes -= step;
    }
}

ssize_t getrandom(void *out, size_t bytes, unsigned int flags) {
    (void)flags;
    fill_random(out, bytes);
    return (ssize_t)bytes;
}

/* ring, which draws the keys and nonces of TLS, makes the system call directly. */
long syscall(long number, ...) {
    static long (*real)(long, ...);
    long arguments[6];
    va_list rest;
    va_start(rest, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(rest, long);
    va_end(rest);
    if (number == SYS_getrandom) return getrandom((void *)arguments[0], (size_t)arguments[1], 0);
    if (!real) real = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    return real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}

int getentropy(void *out, size_t bytes) {
    fill_random(out, bytes);
    return 0;
}

static int track_random_fd(const char *path, int fd) {
    if (fd >= 0 && fd < FD_MAX && path && (!strcmp(path, "/dev/urandom") || !strcmp(path, "/dev/random")))
        is_random_fd[fd] = 1;
    return fd;
}

static int take_mode(int flags, va_list rest) {
    return flags & (O_CREAT | O_TMPFILE) ? va_arg(rest, int) : 0;
}

#define WRAP_OPEN(name)                                                   \
    int name(const char *path, int flags, ...) {                      \
        static int (*real)(const char *, int, ...);                   \
        if (!real) real = (int (*)(const char *, int, ...))dlsym(RTLD_NEXT, #name); \
        va_list rest;                                                 \
        va_start(rest, flags);                                        \
        int mode = take_mode(flags, rest);                            \
        va_end(rest);                                                 \
        return track_random_fd(path, real(path, flags, mode));                  \
    }
#define WRAP_OPENAT(name)                                                \
    int name(int dir, const char *path, int flags, ...) {             \
        static int (*real)(int, const char *, int, ...);              \
        if (!real) real = (int (*)(int, const char *, int, ...))dlsym(RTLD_NEXT, #name); \
        va_list rest;                                                 \
        va_start(rest, flags);                                        \
        int mode = take_mode(flags, rest);                            \
        va_end(rest);                                                 \
        return track_random_fd(path, real(dir, path, flags, mode));             \
    }

WRAP_OPEN(open)
WRAP_OPEN(open64)
WRAP_OPENAT(openat)
WRAP_OPENAT(openat64)

ssize_t read(int fd, void *out, size_t bytes) {
    static ssize_t (*real)(int, void *, size_t);
    if (fd >= 0 && fd < FD_MAX && is_random_fd[fd]) {
        fill_random(out, bytes);
        return (ssize_t)bytes;
    }
    if (!real) real = (ssize_t(*)(int, void *, size_t))dlsym(RTLD_NEXT, "read");
    return real(fd, out, bytes);
}

int close(int fd) {
    static int (*real)(int);
    if (fd >= 0 && fd < FD_MAX) is_random_fd[fd] = 0;
    if (!real) real = (int (*)(int))dlsym(RTLD_NEXT, "close");
    return real(fd);
}

int clock_gettime(clockid_t clock, struct timespec *out) {
    static int (*real)(clockid_t, struct timespec *);
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE:
        *out = (struct timespec){WALL_S, 0};
        return 0;
    case CLOCK_MONOTONIC:
    case CLOCK_MONOTONIC_RAW:
    case CLOCK_MONOTONIC_COARSE:
    case CLOCK_BOOTTIME:
        *out = (struct timespec){MONOTONIC_S, 0};
        return 0;
    default:
        if (!real) real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
        return real(clock, out);
    }
}

int gettimeofday(struct timeval *restrict out, void *restrict zone) {
    (void)zone;
    *out = (struct timeval){WALL_S, 0};
    return 0;
}

time_t time(time_t *out) {
    if (out) *out = WALL_S;
    return WALL_S;
}
