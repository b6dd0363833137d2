// Preloaded into a daemon: its wall clock is three hours ahead while the file CLOCK_AHEAD exists.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (syscall(SYS_clock_gettime, clock, time) != 0) {
        return -1;
    }
    const char *marker = getenv("CLOCK_AHEAD");
    int before = errno;
    if (clock == CLOCK_REALTIME && marker != NULL && access(marker, F_OK) == 0) {
        time->tv_sec += 3 * 3600;
    }
    errno = before;
    return 0;
}
