// Preloaded before libfaketime, which gets two clocks wrong for these programs.
#define _GNU_SOURCE
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

// The client's timers count from the boot, but libfaketime would move them with the date.
int timerfd_settime(int timer, int flags, const struct itimerspec *time, struct itimerspec *old) {
    return syscall(SYS_timerfd_settime, timer, flags, time, old);
}

// The daemon reads the file system's clock from a new file, with a call that libfaketime lacks.
int statx(int directory, const char *path, int flags, unsigned mask, struct statx *status) {
    struct timespec faked, real;
    if (syscall(SYS_statx, directory, path, flags, mask, status) != 0) {
        return -1;
    }
    clock_gettime(CLOCK_REALTIME, &faked);
    syscall(SYS_clock_gettime, CLOCK_REALTIME, &real);
    // The offset is a whole number of seconds, and the real clock is read a moment later.
    status->stx_mtime.tv_sec += faked.tv_sec - real.tv_sec + (faked.tv_nsec > real.tv_nsec);
    return 0;
}
