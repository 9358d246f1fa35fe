/* A library that is preloaded into processes to record, in one shared trace, all that they write and sync below one
 * directory. `src/power_cut.rs` reads the trace, and works out what a power cut at any point of it leaves on the disk.
 *
 * DOCENT_TRACE_ROOT names the directory and DOCENT_TRACE the trace. A recorded sync is not passed on to the kernel. */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* The kinds of records. They and the layout in `append` must match `src/power_cut/trace.rs`. */
enum { CREATED, WRITTEN, RESIZED, LISTED, SYNCED };

static const char *root;
static int trace = -1;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

__attribute__((constructor)) static void open_trace(void)
{
	const char *path = getenv("DOCENT_TRACE");
	root = getenv("DOCENT_TRACE_ROOT");
	if (path && root)
		trace = syscall(SYS_openat, AT_FDCWD, path, O_WRONLY | O_APPEND | O_CLOEXEC);
}

/* An operation and its records happen under one lock for all threads and processes, so the trace has their true order. */
static void lock(void)
{
	pthread_mutex_lock(&mutex);
	while (flock(trace, LOCK_EX) != 0 && errno == EINTR)
		;
}

static void unlock(int error)
{
	flock(trace, LOCK_UN);
	pthread_mutex_unlock(&mutex);
	errno = error;
}

static void append(uint64_t kind, uint64_t inode, uint64_t number, const void *bytes, uint64_t length)
{
	uint64_t header[] = { kind, inode, number, length };
	struct iovec parts[] = { { header, sizeof header }, { (void *)bytes, length } };
	if (syscall(SYS_writev, trace, parts, 2) != (long)(sizeof header + length))
		abort();
}

/* Returns true, and fills in `status`, if the descriptor is a file or a directory at or below the root. */
static int is_traced(int fd, struct stat *status)
{
	char link[32], path[PATH_MAX];
	if (trace < 0 || fd <= STDERR_FILENO || fstat(fd, status) != 0)
		return 0;
	if (!S_ISREG(status->st_mode) && !S_ISDIR(status->st_mode))
		return 0;
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t length = readlink(link, path, sizeof path);
	return length >= (ssize_t)strlen(root) && memcmp(path, root, strlen(root)) == 0;
}

/* Records the entries of an open directory, each as "INODE MODE NAME" and a zero byte. */
static void list(int dir, uint64_t inode)
{
	static char entries[1 << 20] __attribute__((aligned(8))), text[2 << 20];
	size_t length = 0;
	lseek(dir, 0, SEEK_SET);
	long end = syscall(SYS_getdents64, dir, entries, sizeof entries);
	for (long at = 0; at < end;) {
		struct dirent64 *entry = (struct dirent64 *)(entries + at);
		struct stat status;
		at += entry->d_reclen;
		if (!strcmp(entry->d_name, ".") || !strcmp(entry->d_name, ".."))
			continue;
		if (fstatat(dir, entry->d_name, &status, AT_SYMLINK_NOFOLLOW) == 0) {
			length += sprintf(text + length, "%llu %u %s", (unsigned long long)status.st_ino, status.st_mode, entry->d_name) + 1;
		} else if (errno == ENOENT) {
			/* Some libraries rename files by a direct system call, which takes no lock. */
			list(dir, inode);
			return;
		}
	}
	append(LISTED, inode, 0, text, length);
}

/* Records the entries of the directory that holds `path`, which is relative to `base`. */
static void list_parent(int base, const char *path)
{
	char parent[PATH_MAX];
	struct stat status;
	const char *slash = strrchr(path, '/');
	snprintf(parent, sizeof parent, "%.*s.", slash ? (int)(slash + 1 - path) : 0, path);
	int dir = syscall(SYS_openat, base, parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
	if (is_traced(dir, &status))
		list(dir, status.st_ino);
	if (dir >= 0)
		close(dir);
}

int open64(const char *path, int flags, ...)
{
	struct stat status;
	va_list rest;
	va_start(rest, flags);
	int mode = va_arg(rest, int);
	va_end(rest);
	if (!(flags & (O_CREAT | O_TRUNC)))
		return syscall(SYS_openat, AT_FDCWD, path, flags, mode);

	lock();
	int is_new = access(path, F_OK) != 0;
	int fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode), error = errno;
	if (is_traced(fd, &status)) {
		append(is_new ? CREATED : RESIZED, status.st_ino, status.st_size, NULL, 0);
		if (is_new)
			list_parent(AT_FDCWD, path);
	}
	unlock(error);
	return fd;
}

int mkdir(const char *path, mode_t mode)
{
	struct stat status;
	lock();
	int result = syscall(SYS_mkdirat, AT_FDCWD, path, mode), error = errno;
	if (result == 0 && trace >= 0 && stat(path, &status) == 0) {
		append(CREATED, status.st_ino, 0, NULL, 0);
		list_parent(AT_FDCWD, path);
	}
	unlock(error);
	return result;
}

int rename(const char *from, const char *to)
{
	lock();
	int result = syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0), error = errno;
	list_parent(AT_FDCWD, to);
	list_parent(AT_FDCWD, from);
	unlock(error);
	return result;
}

int unlinkat(int base, const char *path, int flags)
{
	lock();
	int result = syscall(SYS_unlinkat, base, path, flags), error = errno;
	if (result == 0)
		list_parent(base, path);
	unlock(error);
	return result;
}

int unlink(const char *path)
{
	return unlinkat(AT_FDCWD, path, 0);
}

int rmdir(const char *path)
{
	return unlinkat(AT_FDCWD, path, AT_REMOVEDIR);
}

ssize_t pwrite64(int fd, const void *bytes, size_t size, off64_t offset)
{
	struct stat status;
	if (!is_traced(fd, &status))
		return syscall(SYS_pwrite64, fd, bytes, size, offset);
	lock();
	ssize_t written = syscall(SYS_pwrite64, fd, bytes, size, offset);
	int error = errno;
	if (written > 0)
		append(WRITTEN, status.st_ino, offset, bytes, written);
	unlock(error);
	return written;
}

ssize_t write(int fd, const void *bytes, size_t size)
{
	struct stat status;
	if (!is_traced(fd, &status))
		return syscall(SYS_write, fd, bytes, size);
	lock();
	ssize_t written = syscall(SYS_write, fd, bytes, size);
	int error = errno;
	if (written > 0)
		append(WRITTEN, status.st_ino, lseek(fd, 0, SEEK_CUR) - written, bytes, written);
	unlock(error);
	return written;
}

int ftruncate64(int fd, off64_t size)
{
	struct stat status;
	lock();
	int result = syscall(SYS_ftruncate, fd, size), error = errno;
	if (result == 0 && is_traced(fd, &status))
		append(RESIZED, status.st_ino, size, NULL, 0);
	unlock(error);
	return result;
}

int fsync(int fd)
{
	struct stat status;
	if (!is_traced(fd, &status))
		return syscall(SYS_fsync, fd);
	lock();
	fstat(fd, &status);
	if (S_ISDIR(status.st_mode))
		list(fd, status.st_ino);
	/* The size is recorded here too, because `posix_fallocate` may have changed it. */
	append(SYNCED, status.st_ino, status.st_size, NULL, 0);
	unlock(0);
	return 0;
}

int fdatasync(int fd)
{
	return fsync(fd);
}
