// A library to preload: whenever a thread reads the monotonic clock, SECONDS more have passed.
// With SPARE_MAIN, the main thread keeps the true time, and so waits for its last messages.
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static _Thread_local time_t ahead;
    if (syscall(SYS_clock_gettime, clock, time) != 0) {
        return -1;
    }
#ifdef SPARE_MAIN
    if (gettid() == getpid()) {
        return 0;
    }
#endif
    if (clock == CLOCK_MONOTONIC) {
        ahead += SECONDS;
        time->tv_sec += ahead;
    }
    return 0;
}
