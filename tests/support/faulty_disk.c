/* Preloaded into a program, this library simulates faults of its disk. Environment variables choose them:

   BAD_FILE, BAD_PLACE   reading the byte at this offset of the file whose path ends with BAD_FILE fails with EIO
   FAILED_SYNC_TRIGGER   once this file exists, writing back BAD_FILE fails once
   SLOW_READS_FILE       while this file exists, each pread takes the number of microseconds in it longer, and
                         then evicts its file from the page cache
   SLOW_SYNCS_FILE       each sync takes the number of microseconds in this file longer
   FREE_INODES_FILE      the file system reports the number in this file as its free inodes
   FREE_BYTES_FILE       the same for its free bytes */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_bad_file(int file) {
    const char *name = getenv("BAD_FILE");
    char link[64], path[4096];
    if (!name) return 0;
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t size = readlink(link, path, sizeof path - 1);
    if (size < (ssize_t)strlen(name)) return 0;
    path[size] = 0;
    return strcmp(path + size - strlen(name), name) == 0;
}

static int is_bad(int file, off64_t begin, size_t length) {
    const char *place = getenv("BAD_PLACE");
    if (!place || begin < 0) return 0;
    off64_t bad = atoll(place);
    return bad >= begin && bad < begin + (off64_t)length && is_bad_file(file);
}

/* Reads a number from the file that an environment variable names. Returns whether there is one. */
static int read_number(const char *variable, unsigned long *number) {
    FILE *file = getenv(variable) ? fopen(getenv(variable), "r") : NULL;
    if (!file) return 0;
    int found = fscanf(file, "%lu", number) == 1;
    fclose(file);
    return found;
}

ssize_t pread64(int file, void *buffer, size_t length, off64_t begin) {
    unsigned long delay;
    if (is_bad(file, begin, length)) return errno = EIO, -1;
    int is_slow = read_number("SLOW_READS_FILE", &delay);
    if (is_slow) usleep(delay);
    ssize_t (*next)(int, void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pread64");
    ssize_t result = next(file, buffer, length, begin);
    /* A read with RWF_NOWAIT bypasses this library, so it must find nothing. */
    if (is_slow && result > 0) posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
    return result;
}

ssize_t read(int file, void *buffer, size_t length) {
    if (is_bad(file, lseek64(file, 0, SEEK_CUR), length)) return errno = EIO, -1;
    ssize_t (*next)(int, void *, size_t) = dlsym(RTLD_NEXT, "read");
    return next(file, buffer, length);
}

/* Like Linux, reports a write-back error once to each descriptor that was open when it happened, and to no later one. */
static int sync_or_fail(int file, long call) {
    enum { DESCRIPTORS = 1024 };
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static char is_unreported[DESCRIPTORS];
    unsigned long micros;
    if (read_number("SLOW_SYNCS_FILE", &micros)) usleep(micros);
    const char *trigger = getenv("FAILED_SYNC_TRIGGER");
    if (!trigger || file >= DESCRIPTORS || !is_bad_file(file)) return syscall(call, file);
    pthread_mutex_lock(&mutex);
    if (unlink(trigger) == 0) {
        for (int other = 0; other < DESCRIPTORS; other++) is_unreported[other] = is_bad_file(other);
    }
    int fails = is_unreported[file];
    is_unreported[file] = 0;
    pthread_mutex_unlock(&mutex);
    return fails ? (errno = EIO, -1) : syscall(call, file);
}

int fsync(int file) { return sync_or_fail(file, SYS_fsync); }
int fdatasync(int file) { return sync_or_fail(file, SYS_fdatasync); }

int statvfs(const char *path, struct statvfs *space) {
    int (*next)(const char *, struct statvfs *) = dlsym(RTLD_NEXT, "statvfs");
    int result = next(path, space);
    unsigned long number;
    if (read_number("FREE_INODES_FILE", &number)) space->f_files = 1 << 20, space->f_favail = number;
    if (result == 0 && read_number("FREE_BYTES_FILE", &number)) space->f_bavail = number / space->f_frsize;
    return result;
}
