// Preloaded into the programs of a story, whose time is kept in the file that STORY_CLOCK names.
// Under libfaketime, the command never hears its daemon, and a daemon reads the true time from its
// directory. The file is written by tests/support/src/story.rs, tests/scheduled/stage.py and
// labs/years/run.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct story {
    // How far the story is ahead of this machine.
    int64_t ahead_ms;
    // For how long the daemons' hosts have slept. A daemon keeps its reading of the directory's
    // clock for a minute, so it has to sleep that long whenever the story leaps.
    int64_t slept_ms;
    // Unless this is 0, the story's clock stands still at this time since 1970.
    int64_t stands_at_ms;
};

static const volatile struct story *story;
static int (*true_clock)(clockid_t, struct timespec *);
// STORY_HOST_AHEAD_S says how wrong the clock of a client's host is. A daemon does not have it.
static int64_t host_ahead_ms;
static int is_daemon;

__attribute__((constructor)) static void join_story(void) {
    const char *path = getenv("STORY_CLOCK");
    const char *host_ahead_s = getenv("STORY_HOST_AHEAD_S");
    int file = path == NULL ? -1 : open(path, O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *story, PROT_READ, MAP_SHARED, file, 0);
    true_clock = dlsym(RTLD_NEXT, "clock_gettime");
    if (mapped == MAP_FAILED || true_clock == NULL) {
        abort();
    }
    close(file);
    is_daemon = host_ahead_s == NULL;
    host_ahead_ms = is_daemon ? 0 : atoll(host_ahead_s) * 1000;
    story = mapped;
}

static struct timespec moved(int64_t seconds, int64_t nanoseconds, int64_t by_ms) {
    int64_t total_ns = seconds * 1000000000 + nanoseconds + by_ms * 1000000;
    return (struct timespec){.tv_sec = total_ns / 1000000000, .tv_nsec = total_ns % 1000000000};
}

// What the story's clock shows when that of this machine shows the given time.
static struct timespec in_story(int64_t seconds, int64_t nanoseconds) {
    if (story->stands_at_ms != 0) {
        return moved(0, 0, story->stands_at_ms + host_ahead_ms);
    }
    return moved(seconds, nanoseconds, story->ahead_ms + host_ahead_ms);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    // Another library's constructor may ask before ours has run.
    if (story == NULL) {
        return syscall(SYS_clock_gettime, clock, time);
    }
    if (true_clock(clock, time) != 0) {
        return -1;
    }
    if (clock == CLOCK_REALTIME) {
        *time = in_story(time->tv_sec, time->tv_nsec);
    } else if (clock == CLOCK_BOOTTIME && is_daemon) {
        *time = moved(time->tv_sec, time->tv_nsec, story->slept_ms);
    }
    return 0;
}

// A daemon reads the directory's clock from a file that it has just made.
int statx(int directory, const char *path, int flags, unsigned mask, struct statx *status) {
    if (syscall(SYS_statx, directory, path, flags, mask, status) != 0) {
        return -1;
    }
    if (is_daemon) {
        struct timespec time = in_story(status->stx_mtime.tv_sec, status->stx_mtime.tv_nsec);
        status->stx_mtime.tv_sec = time.tv_sec;
        status->stx_mtime.tv_nsec = time.tv_nsec;
    }
    return 0;
}
