// A library to preload. From then on, the system call CALL does nothing and fails with ERROR, or
// succeeds if that is 0. If ARGUMENT is defined, only calls with VALUE there do (seccomp(2)).
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <netinet/tcp.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>

#define ALLOW_UNLESS(field, value)                                            \
    BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field)), \
    BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 1, 0),                         \
    BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW)

__attribute__((constructor)) static void install(void) {
    struct sock_filter steps[] = {
        ALLOW_UNLESS(nr, CALL),
#ifdef ARGUMENT
        ALLOW_UNLESS(args[ARGUMENT], VALUE),
#endif
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ERROR),
    };
    struct sock_fprog program = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) abort();
}
