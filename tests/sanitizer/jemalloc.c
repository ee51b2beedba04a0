// Stands in for jemalloc, which would replace the sanitizer's malloc and hide every fault on the heap.
// It has the functions of jemalloc's own interface that stele calls.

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
