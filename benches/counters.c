// Preloaded into a broker by `quick.py --counts`. Counts allocations and clock reads in the file that COUNTERS names, which all brokers share.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

void *__libc_malloc(size_t), *__libc_calloc(size_t, size_t), *__libc_realloc(void *, size_t);

static struct counters { atomic_long allocations, clock_reads; } before_start, *counters = &before_start;
static int (*next_clock_gettime)(clockid_t, struct timespec *);

__attribute__((constructor)) static void start(void) {
    next_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    int fd = open(getenv("COUNTERS"), O_RDWR);
    struct counters *shared = mmap(0, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (shared == MAP_FAILED) abort();
    counters = shared;
    close(fd);
}

void *malloc(size_t size) { return counters->allocations++, __libc_malloc(size); }
void *calloc(size_t count, size_t size) { return counters->allocations++, __libc_calloc(count, size); }
void *realloc(void *old, size_t size) { return counters->allocations++, __libc_realloc(old, size); }
int clock_gettime(clockid_t id, struct timespec *t) { return counters->clock_reads++, next_clock_gettime(id, t); }
