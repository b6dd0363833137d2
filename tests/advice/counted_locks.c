// A library to preload: file locks are counted in ./mountstats, as if they reached an NFS server.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

// The file ends with the count, in six digits, and a line break.
static void count_lock(void) {
    static int count;
    FILE *file = fopen("mountstats", "r+");
    if (file == NULL || fseek(file, -7, SEEK_END) != 0) abort();
    fprintf(file, "%06d", ++count);
    fclose(file);
}

int fcntl(int descriptor, int command, ...) {
    va_list rest;
    va_start(rest, command);
    void *argument = va_arg(rest, void *);
    va_end(rest);
    if (command == F_OFD_SETLK) count_lock();
    return syscall(SYS_fcntl, descriptor, command, argument);
}
