// For LD_PRELOAD: fails the sync of every folder with the errno in FOLDER_SYNC_ERRNO.

#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int descriptor) {
    struct stat status;
    if (fstat(descriptor, &status) == 0 && S_ISDIR(status.st_mode)) {
        errno = atoi(getenv("FOLDER_SYNC_ERRNO"));
        return -1;
    }
    return (int)syscall(SYS_fsync, descriptor);
}
