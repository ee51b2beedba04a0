/* A preload library that tells a program that it may run on CORES processors. */
#define _GNU_SOURCE
#include <sched.h>

int sched_getaffinity(pid_t process, size_t bytes, cpu_set_t *allowed) {
    CPU_ZERO_S(bytes, allowed);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, bytes, allowed);
    return 0;
}
