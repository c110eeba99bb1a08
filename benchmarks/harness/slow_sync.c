/* Preloaded to emulate a slower disk: each sync returns DELAY_NS later. See slow_sync.py. */
#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int delayed(long call, int fd) {
    int result = syscall(call, fd), error = errno;
    struct timespec left = {0, DELAY_NS};
    while (nanosleep(&left, &left) && errno == EINTR) {}
    errno = error;
    return result;
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
