/*
 * A preload library that fails calls on a member's store or raft log.
 * The rules are in the mapped file named by STELE_TEST_IO_ERRORS, so a test can
 * change them while the member runs, and they outlast its process.
 *
 * Like clock.c, this code uses raw system calls and does not allocate.
 */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

/* io_errors.rs has the same layout. */
enum calls { READS, WRITES };
enum part { STORE, LOG };
struct rule {
    _Atomic int64_t to_spare, to_fail, failed, error;
};

/* Indexed by calls, then by part. */
static struct rule (*rules)[2];

__attribute__((constructor)) static void map_rules(void) {
    const char *path = getenv("STELE_TEST_IO_ERRORS");
    int file = path ? open(path, O_RDWR | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, 2 * sizeof *rules, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED) {
        perror("cannot map STELE_TEST_IO_ERRORS");
        abort();
    }
    close(file);
    rules = mapped;
}

static struct rule *rule_of(enum calls calls, int file) {
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (readlink(link, path, sizeof path - 1) < 0) return NULL;
    if (strstr(path, "/member/snap/state")) return &rules[calls][STORE];
    if (strstr(path, "/wal/")) return &rules[calls][LOG];
    return NULL;
}

static int fails(enum calls calls, int file) {
    if (!rules || (rules[calls][STORE].to_fail <= 0 && rules[calls][LOG].to_fail <= 0)) return 0;
    struct rule *rule = rule_of(calls, file);
    if (!rule || rule->to_fail <= 0 || rule->to_spare-- > 0 || rule->to_fail-- <= 0) return 0;
    rule->failed++;
    errno = (int)rule->error;
    return 1;
}

ssize_t read(int file, void *bytes, size_t length) {
    return fails(READS, file) ? -1 : syscall(SYS_read, file, bytes, length);
}

ssize_t pread(int file, void *bytes, size_t length, off_t offset) {
    return fails(READS, file) ? -1 : syscall(SYS_pread64, file, bytes, length, offset);
}

ssize_t pread64(int file, void *bytes, size_t length, off64_t offset) {
    return pread(file, bytes, length, offset);
}

ssize_t write(int file, const void *bytes, size_t length) {
    return fails(WRITES, file) ? -1 : syscall(SYS_write, file, bytes, length);
}

ssize_t pwrite(int file, const void *bytes, size_t length, off_t offset) {
    return fails(WRITES, file) ? -1 : syscall(SYS_pwrite64, file, bytes, length, offset);
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset) {
    return pwrite(file, bytes, length, offset);
}

int fsync(int file) { return fails(WRITES, file) ? -1 : syscall(SYS_fsync, file); }

int fdatasync(int file) { return fails(WRITES, file) ? -1 : syscall(SYS_fdatasync, file); }
