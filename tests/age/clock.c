// Lets clock.py move a member's time forward. It is loaded with LD_PRELOAD, on 64-bit Linux.
//
// All clocks except those of CPU time get the same offset, and absolute deadlines lose it again before
// they reach the kernel. A sleeping thread notices a step when it wakes. The times of files do not move.
//
// The thread that flushes the store counts its idle checks instead of reading a clock. So the test can
// also end a number of that thread's waits at once.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// The allocator calls some of these functions before the constructor has run.
#define DECLARE_REAL(name) \
    static typeof(name) *_Atomic real; \
    if (!real) real = dlsym(RTLD_NEXT, #name)

// The content of the file STELE_AGE_CLOCK. The test writes the first two fields.
struct control {
    _Atomic long offset_seconds;
    _Atomic long requested_checks;
    _Atomic long finished_checks;
    _Atomic long trim_thread_id;
};

static struct control unmapped;
static struct control *control = &unmapped;

// Added only to the thread's next reading, with which it confirms the timeout of a skipped wait.
static __thread long skipped_seconds __attribute__((tls_model("initial-exec")));

static void interrupt_wait(int signal) { (void)signal; }

__attribute__((constructor)) static void map_control(void) {
    const char *path = getenv("STELE_AGE_CLOCK");
    if (!path) abort();
    int file = open(path, O_RDWR);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) abort();
    close(file);
    signal(SIGURG, interrupt_wait);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    DECLARE_REAL(clock_gettime);
    int result = real(clock, now);
    bool is_cpu_time = clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
    if (result == 0 && !is_cpu_time) {
        now->tv_sec += control->offset_seconds + skipped_seconds;
        skipped_seconds = 0;
    }
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    DECLARE_REAL(gettimeofday);
    int result = real(now, zone);
    now->tv_sec += control->offset_seconds;
    return result;
}

time_t time(time_t *copy) {
    struct timeval now;
    gettimeofday(&now, NULL);
    if (copy) *copy = now.tv_sec;
    return now.tv_sec;
}

static struct timespec without_offset(struct timespec deadline) {
    deadline.tv_sec -= control->offset_seconds;
    if (deadline.tv_sec < 0) deadline.tv_sec = 0;
    return deadline;
}

// RocksDB's periodic tasks wait here for minutes. Spurious wake-ups let them notice a step.
int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec soon = {.tv_sec = time(NULL) + 1};
    bool is_shortened = deadline->tv_sec > soon.tv_sec;
    struct timespec until = without_offset(is_shortened ? soon : *deadline);
    int result = pthread_cond_clockwait(condition, mutex, CLOCK_REALTIME, &until);
    return is_shortened && result == ETIMEDOUT ? 0 : result;
}

static bool is_trim_thread(void) {
    static __thread char name[16] __attribute__((tls_model("initial-exec")));
    if (!name[0]) {
        prctl(PR_GET_NAME, name);
        if (strcmp(name, "stele-trim") == 0) control->trim_thread_id = gettid();
    }
    return strcmp(name, "stele-trim") == 0;
}

// A check has finished, with its flush, when the thread waits again.
static bool begin_requested_check(void) {
    static long begun_checks;
    control->finished_checks = begun_checks;
    if (begun_checks == control->requested_checks) return false;
    begun_checks++;
    return true;
}

// Rust's standard library waits with a deadline, and parking_lot with a duration.
long syscall(long number, ...) {
    DECLARE_REAL(syscall);
    long arguments[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) arguments[i] = va_arg(list, long);
    va_end(list);

    struct timespec deadline;
    if (number == SYS_futex && arguments[3]) {
        int operation = arguments[1] & FUTEX_CMD_MASK;
        const struct timespec *timeout = (void *)arguments[3];
        if (operation == FUTEX_WAIT_BITSET) {
            deadline = without_offset(*timeout);
            arguments[3] = (long)&deadline;
        } else if (operation == FUTEX_WAIT && is_trim_thread() && begin_requested_check()) {
            skipped_seconds = timeout->tv_sec + 1;
            errno = ETIMEDOUT;
            return -1;
        }
    }
    return real(number, arguments[0], arguments[1], arguments[2], arguments[3], arguments[4], arguments[5]);
}
