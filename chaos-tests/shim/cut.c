/* Simulates a power loss on one file system. Data that was neither synced nor written back is missing at the next
 * mount. It uses the ioctl FS_IOC_SHUTDOWN without flushing the file system's log, as `godown` of xfstests does.
 *
 * Usage: cut DIRECTORY, where DIRECTORY is on the file system to shut down. */
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/ioctl.h>

#define SHUTDOWN _IOR('X', 125, uint32_t)
#define WITHOUT_FLUSHING_THE_LOG 2

int main(int count, char **arguments)
{
	uint32_t how = WITHOUT_FLUSHING_THE_LOG;
	int fd = count == 2 ? open(arguments[1], O_RDONLY | O_DIRECTORY) : -1;
	if (fd < 0 || ioctl(fd, SHUTDOWN, &how) != 0) {
		perror("cut");
		return 1;
	}
	return 0;
}
