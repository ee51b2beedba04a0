// Stands in for jemalloc, which would replace the sanitizer's malloc and hide every fault on the heap.
// It has the functions of jemalloc's own interface that stele calls.

#include <errno.h>
#include <malloc.h>
#include <stdlib.h>
#include <string.h>

// The low bits of the flags are the logarithm of the alignment.
#define ALIGNMENT_BITS 0x3f
#define ZERO_FLAG 0x40

void *mallocx(size_t size, int flags) {
    void *block = memalign((size_t)1 << (flags & ALIGNMENT_BITS), size);
    if (block && (flags & ZERO_FLAG)) {
        memset(block, 0, size);
    }
    return block;
}

void *rallocx(void *old, size_t size, int flags) {
    void *block = mallocx(size, flags);
    if (!block) {
        return NULL;
    }

    size_t old_size = malloc_usable_size(old);
    memcpy(block, old, old_size < size ? old_size : size);
    free(old);
    return block;
}

void sdallocx(void *block, size_t size, int flags) {
    (void)size;
    (void)flags;
    free(block);
}

// Has only the two settings that every start reads, with jemalloc's defaults.
int mallctl(const char *name, void *old, size_t *old_length, void *new, size_t new_length) {
    (void)new_length;
    if (new || *old_length != sizeof(char *)) {
        return ENOENT;
    }

    if (strcmp(name, "opt.thp") == 0) {
        *(const char **)old = "default";
    } else if (strcmp(name, "opt.metadata_thp") == 0) {
        *(const char **)old = "disabled";
    } else {
        return ENOENT;
    }
    return 0;
}
