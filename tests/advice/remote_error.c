// A library to preload: statx(2) fails with EREMOTEIO for the path in $UNREADABLE.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int statx(int directory, const char *path, int flags, unsigned mask, void *found) {
    if (path != NULL && strcmp(path, getenv("UNREADABLE")) == 0) {
        errno = EREMOTEIO;
        return -1;
    }
    return syscall(SYS_statx, directory, path, flags, mask, found);
}
