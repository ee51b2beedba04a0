// The rule of Windows and SMB, loaded with LD_PRELOAD: a folder with an open file cannot be renamed.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int has_open_file(const char *folder) {
    char prefix[PATH_MAX + 1];
    if (!realpath(folder, prefix)) return 0;
    strcat(prefix, "/");
    int count = 0;
    DIR *descriptors = opendir("/proc/self/fd");
    for (struct dirent *each; (each = readdir(descriptors));) {
        char target[PATH_MAX + 1] = "";
        if (readlinkat(dirfd(descriptors), each->d_name, target, PATH_MAX) > 0)
            count += strstr(target, prefix) == target;
    }
    closedir(descriptors);
    return count > 0;
}

int rename(const char *old, const char *new) {
    if (has_open_file(old)) {
        errno = EACCES;
        return -1;
    }
    __typeof__(rename) *real = dlsym(RTLD_NEXT, "rename");
    return real(old, new);
}
