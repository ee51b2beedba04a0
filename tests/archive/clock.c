// A wall clock that a test can step, loaded with LD_PRELOAD. The file OFFSET_FILE has the seconds to add.
#include <fcntl.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int file = -1;

__attribute__((constructor)) static void open_file(void) {
    file = open(OFFSET_FILE, O_RDONLY | O_CLOEXEC);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int status = syscall(SYS_clock_gettime, clock, time);
    int64_t seconds;
    if (status == 0 && clock == CLOCK_REALTIME && pread(file, &seconds, sizeof seconds, 0) > 0) {
        time->tv_sec += seconds;
    }
    return status;
}
