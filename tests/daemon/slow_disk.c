// A library to preload. Each sync appends its path to the file $DISK/syncs, and then waits for as
// long as the file $DISK/stalled exists.
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int file) {
    char path[PATH_MAX], line[PATH_MAX];
    snprintf(path, sizeof path, "/proc/self/fd/%d", file);
    ssize_t length = readlink(path, line, sizeof line - 1);
    if (length < 0) abort();
    line[length] = '\n';

    snprintf(path, sizeof path, "%s/syncs", getenv("DISK"));
    int syncs = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (syncs < 0 || write(syncs, line, length + 1) < 0) abort();
    close(syncs);

    snprintf(path, sizeof path, "%s/stalled", getenv("DISK"));
    while (access(path, F_OK) == 0) usleep(5000);
    return syscall(call, file);
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }
