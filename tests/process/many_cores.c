// Preloaded into a server, this makes it see 64 processors.
#define _GNU_SOURCE
#include <sched.h>
#include <string.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    (void)pid;
    memset(set, 0, size);
    memset(set, 0xff, 64 / 8);
    return 0;
}
