// A preloaded library that shows a process EMULATED_CORES cores. With EMULATED_HUGE_PAGES, it also
// requests huge pages for anonymous memory, so that a kernel set to `madvise` acts like `always`.
//
// Each emulation reports its first use on stderr, which proves that the process did not bypass it.
// Allocators call these functions while they start, so nothing here may allocate.
#define _GNU_SOURCE
#include <sched.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

extern long __sysconf(int name);

static void report_once(atomic_flag *is_reported, const char *line) {
    if (atomic_flag_test_and_set(is_reported)) return;
    if (write(STDERR_FILENO, line, strlen(line)) < 0) abort();
}

int get_nprocs(void) {
    static atomic_flag is_reported = ATOMIC_FLAG_INIT;
    report_once(&is_reported, "emulating cores\n");
    return atoi(getenv("EMULATED_CORES"));
}

long sysconf(int name) {
    if (name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF) return get_nprocs();
    return __sysconf(name);
}

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    CPU_ZERO_S(size, set);
    for (int core = get_nprocs() - 1; core >= 0; core--) CPU_SET_S(core, size, set);
    return 0;
}

void *mmap(void *address, size_t size, int protection, int flags, int file, off_t offset) {
    static atomic_flag is_reported = ATOMIC_FLAG_INIT;
    void *memory = (void *)syscall(SYS_mmap, address, size, protection, flags, file, offset);

    int is_heap = memory != MAP_FAILED && (flags & MAP_ANONYMOUS) && !(flags & MAP_STACK);
    if (is_heap && getenv("EMULATED_HUGE_PAGES") && madvise(memory, size, MADV_HUGEPAGE) == 0) {
        report_once(&is_reported, "emulating huge pages\n");
    }
    return memory;
}
