/* A library that is preloaded into a cluster member to inject faults: the wall clock can jump and drift, and syncs can
 * be slow or fail. The monotonic clock is not affected.
 *
 * The test writes the active faults to a small file, which this library maps into memory. The environment variable
 * DOCENT_SHIM names that file. Its layout, `struct controls`, must match `src/test_cluster/shim.rs`. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

struct controls {
	int64_t clock_offset_ns; /* The offset that is added to the wall clock. */
	int64_t clock_drift_ppm; /* How much faster the wall clock runs, in parts per million. */
	int64_t clock_drift_from_ns; /* The start of the drift, on the monotonic clock. */
	int64_t sync_delay_us; /* The delay that is added to each sync. */
	int64_t sync_errno; /* The error with which syncs fail, or 0 if they succeed. */
	int64_t syncs_failed; /* The number of injected sync failures. This library increments it. */
	int64_t sync_hold; /* One of the values below. The test arms and ends a hold, and this library begins it. */
};

enum { HOLD_OFF, HOLD_ARMED, HOLD_BEGUN };

/* An armed hold begins when the member logs this text. */
static const char hold_text[] = "entered joint consensus";
/* A sync continues after this long even if the test has not ended the hold. */
static const int max_hold_ms = 5000;

static volatile struct controls *controls;

/* Maps the control file when the library is loaded. Without that file, no fault is injected. */
__attribute__((constructor)) static void begin(void)
{
	const char *path = getenv("DOCENT_SHIM");
	int fd = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
	void *page = fd < 0 ? MAP_FAILED : mmap(NULL, sizeof *controls, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (page != MAP_FAILED)
		controls = page;
	if (fd >= 0)
		close(fd);
}

static int64_t in_ns(const struct timespec *time)
{
	return time->tv_sec * 1000000000ll + time->tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *to)
{
	static int (*real)(clockid_t, struct timespec *);
	if (!real)
		real = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
	int status = real(clock, to);
	int is_wall = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE;
	if (status != 0 || !is_wall || !controls)
		return status;
	int64_t ns = in_ns(to) + controls->clock_offset_ns;
	if (controls->clock_drift_ppm) {
		struct timespec now;
		real(CLOCK_MONOTONIC, &now);
		ns += (in_ns(&now) - controls->clock_drift_from_ns) / 1000000 * controls->clock_drift_ppm;
	}
	to->tv_sec = ns / 1000000000;
	to->tv_nsec = ns % 1000000000;
	return 0;
}

int gettimeofday(struct timeval *restrict to, void *restrict zone)
{
	struct timespec now;
	(void)zone;
	if (clock_gettime(CLOCK_REALTIME, &now) != 0)
		return -1;
	to->tv_sec = now.tv_sec;
	to->tv_usec = now.tv_nsec / 1000;
	return 0;
}

time_t time(time_t *to)
{
	struct timespec now;
	clock_gettime(CLOCK_REALTIME, &now);
	if (to)
		*to = now.tv_sec;
	return now.tv_sec;
}

ssize_t write(int fd, const void *bytes, size_t size)
{
	if (fd == STDERR_FILENO && controls && memmem(bytes, size, hold_text, sizeof hold_text - 1))
		__sync_bool_compare_and_swap(&controls->sync_hold, HOLD_ARMED, HOLD_BEGUN);
	return syscall(SYS_write, fd, bytes, size);
}

/* Makes the system call `call` (fsync or fdatasync) after the injected delay, or fails with the injected error. */
static int sync_with(long call, int fd)
{
	for (int held_ms = 0; controls && controls->sync_hold == HOLD_BEGUN && held_ms < max_hold_ms; held_ms++)
		usleep(1000);
	if (controls && controls->sync_delay_us > 0) {
		struct timespec nap = { controls->sync_delay_us / 1000000, controls->sync_delay_us % 1000000 * 1000 };
		while (nanosleep(&nap, &nap) != 0 && errno == EINTR)
			;
	}
	if (controls && controls->sync_errno) {
		__atomic_add_fetch(&controls->syncs_failed, 1, __ATOMIC_RELAXED);
		errno = (int)controls->sync_errno;
		return -1;
	}
	return (int)syscall(call, fd);
}

int fsync(int fd)
{
	return sync_with(SYS_fsync, fd);
}

int fdatasync(int fd)
{
	return sync_with(SYS_fdatasync, fd);
}
