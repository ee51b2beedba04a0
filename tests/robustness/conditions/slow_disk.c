/* A FUSE file system that mirrors a directory and delays reads or syncs.
 *
 *     slow_disk DIRECTORY MOUNT_POINT
 *
 * It prints a line once it is mounted. Then it takes the commands "reads MILLISECONDS" and
 * "syncs MILLISECONDS" on stdin, and answers each with the number of such calls delayed so far.
 * It unmounts and exits when stdin ends.
 *
 * While reads are slow, it evicts its files from the page cache every 3 s, as a host does whose
 * data is larger than its memory. This also reaches a program that reads through mmap. */
#define _GNU_SOURCE
#define _FILE_OFFSET_BITS 64
#define FUSE_USE_VERSION 31
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <fuse3/fuse.h>
#include <poll.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

struct delay {
    atomic_uint milliseconds;
    atomic_ulong count;
};

static struct delay reads, syncs;
static struct fuse *fuse;

static long long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

/* A waiting call notices a new delay within 20 ms, so that a test can end a stall. */
static void wait_for(struct delay *delay) {
    if (delay->milliseconds == 0) return;
    delay->count++;
    long long start_us = now_us(), left_us;
    while ((left_us = start_us + delay->milliseconds * 1000LL - now_us()) > 0)
        usleep(left_us < 20000 ? left_us : 20000);
}

/* The mirrored directory is the working directory. */
static const char *real(const char *path) { return path[1] ? path + 1 : "."; }

static int outcome(long result) { return result < 0 ? -errno : result; }

typedef struct fuse_file_info File;

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config) {
    config->use_ino = config->kernel_cache = config->hard_remove = 1;
    return NULL;
}

static int on_getattr(const char *path, struct stat *status, File *file) {
    return outcome(file ? fstat(file->fh, status) : lstat(real(path), status));
}

static int on_create(const char *path, mode_t mode, File *file) {
    int descriptor = open(real(path), file->flags, mode);
    file->fh = descriptor;
    return descriptor < 0 ? -errno : 0;
}

static int on_open(const char *path, File *file) { return on_create(path, 0, file); }

static int on_release(const char *path, File *file) { return outcome(close(file->fh)); }

static int on_read(const char *path, char *bytes, size_t length, off_t offset, File *file) {
    wait_for(&reads);
    return outcome(pread(file->fh, bytes, length, offset));
}

static int on_write(const char *path, const char *bytes, size_t length, off_t offset, File *file) {
    return outcome(pwrite(file->fh, bytes, length, offset));
}

static int on_fsync(const char *path, int is_data_only, File *file) {
    wait_for(&syncs);
    return outcome(is_data_only ? fdatasync(file->fh) : fsync(file->fh));
}

static int on_truncate(const char *path, off_t length, File *file) {
    return outcome(file ? ftruncate(file->fh, length) : truncate(real(path), length));
}

static int on_fallocate(const char *path, int mode, off_t offset, off_t length, File *file) {
    return outcome(fallocate(file->fh, mode, offset, length));
}

static int on_readdir(const char *path, void *list, fuse_fill_dir_t add, off_t offset, File *file,
                      enum fuse_readdir_flags flags) {
    DIR *directory = fdopendir(openat(file->fh, ".", O_RDONLY));
    if (!directory) return -errno;
    for (struct dirent *entry; (entry = readdir(directory));) {
        struct stat status = {.st_ino = entry->d_ino, .st_mode = DTTOIF(entry->d_type)};
        add(list, entry->d_name, &status, 0, 0);
    }
    return outcome(closedir(directory));
}

static int on_mkdir(const char *path, mode_t mode) { return outcome(mkdir(real(path), mode)); }

static int on_rmdir(const char *path) { return outcome(rmdir(real(path))); }

static int on_unlink(const char *path) { return outcome(unlink(real(path))); }

static int on_link(const char *from, const char *to) { return outcome(link(real(from), real(to))); }

static int on_rename(const char *from, const char *to, unsigned flags) {
    return outcome(renameat2(AT_FDCWD, real(from), AT_FDCWD, real(to), flags));
}

static int on_chmod(const char *path, mode_t mode, File *file) {
    return outcome(file ? fchmod(file->fh, mode) : chmod(real(path), mode));
}

static int on_statfs(const char *path, struct statvfs *status) { return outcome(statvfs(".", status)); }

static const struct fuse_operations operations = {
    .init = on_init,         .getattr = on_getattr,     .create = on_create,   .open = on_open,
    .release = on_release,   .read = on_read,           .write = on_write,     .fsync = on_fsync,
    .truncate = on_truncate, .fallocate = on_fallocate, .opendir = on_open,    .releasedir = on_release,
    .readdir = on_readdir,   .fsyncdir = on_fsync,      .mkdir = on_mkdir,     .rmdir = on_rmdir,
    .unlink = on_unlink,     .link = on_link,           .rename = on_rename,   .chmod = on_chmod,
    .statfs = on_statfs,
};

/* `path` begins with "./". The call fails if the kernel has nothing of the file, which is fine. */
static int evict(const char *path, const struct stat *status, int kind) {
    if (kind == FTW_F) fuse_invalidate_path(fuse, path + 1);
    return 0;
}

static void *serve(void *unused) {
    fuse_loop_mt(fuse, 0);
    return NULL;
}

int main(int count, char **arguments) {
    struct fuse_args options = FUSE_ARGS_INIT(1, arguments);
    pthread_t server;
    if (count != 3 || chdir(arguments[1]) != 0 ||
        !(fuse = fuse_new(&options, &operations, sizeof operations, NULL)) ||
        fuse_mount(fuse, arguments[2]) != 0 || pthread_create(&server, NULL, serve, NULL) != 0) {
        perror("slow_disk DIRECTORY MOUNT_POINT");
        return 1;
    }
    setlinebuf(stdout);
    puts("0");
    for (;;) {
        struct pollfd input = {.fd = STDIN_FILENO, .events = POLLIN};
        if (poll(&input, 1, 3000) == 0) {
            if (reads.milliseconds > 0) ftw(".", evict, 8);
            continue;
        }
        char line[64], kind[8];
        unsigned milliseconds;
        if (!fgets(line, sizeof line, stdin) || sscanf(line, "%7s %u", kind, &milliseconds) != 2) break;
        struct delay *delay = strcmp(kind, "reads") == 0 ? &reads : &syncs;
        delay->milliseconds = milliseconds;
        printf("%lu\n", delay->count);
    }
    fuse_unmount(fuse);
    _exit(0);
}
