/* Preloaded into a node, this library appends every change and every sync below the directory JOURNAL_ROOT to the file
   JOURNAL. tests/system/power_cuts/journal.rs reads it.

   Record: kind (4 bytes), payload length (4), inode (8), argument (8), payload.

   A change and its record happen under one lock. A sync has two records, because it covers only the changes before the
   first. The test checks that the journal reproduces the directory, so it notices a call that is missing here. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { CREATE = 1, MKDIR, WRITE, TRUNCATE, SYNC_BEGIN, SYNC_END, RENAME, UNLINK, RANGE_SYNC, LINK };
enum { DESCRIPTORS_MAX = 65536 };

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
/* The inode of each open descriptor below the root; zero for all others. */
static uint64_t inodes[DESCRIPTORS_MAX];
static uint64_t syncs;
static const char *root;
static int journal = -1;

/* The key index renames a temporary file to `current` with a raw system call, which no library can intercept. This is the
   file's path while it exists. Its rename is recorded before the next call that follows it. */
static char temporary[2 * PATH_MAX];

static void record(uint32_t kind, uint64_t inode, uint64_t argument, const void *payload, size_t length);

static void lock(void) {
    pthread_mutex_lock(&mutex);
    if (temporary[0] && access(temporary, F_OK)) {
        char both[4 * PATH_MAX];
        record(RENAME, 0, 0, both, sprintf(both, "%s\n/store-index/current", temporary + strlen(root)));
        temporary[0] = 0;
    }
}

static void unlock(void) {
    int error = errno;
    pthread_mutex_unlock(&mutex);
    errno = error;
}

/* SIGUSR2 acts as `kill -9` between two records, so that the journal stays complete. */
static void *kill_on_signal(void *signals) {
    int number;
    sigwait(signals, &number);
    for (lock(); temporary[0]; lock()) {
        unlock();
        usleep(100);
    }
    kill(getpid(), SIGKILL);
    return NULL;
}

__attribute__((constructor)) static void start(void) {
    static sigset_t signals;
    pthread_t thread;
    root = getenv("JOURNAL_ROOT");
    journal = syscall(SYS_openat, AT_FDCWD, getenv("JOURNAL"), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    if (!root || journal < 0) abort();
    sigaddset(&signals, SIGUSR2);
    pthread_sigmask(SIG_BLOCK, &signals, NULL);
    pthread_create(&thread, NULL, kill_on_signal, &signals);
}

static void record(uint32_t kind, uint64_t inode, uint64_t argument, const void *payload, size_t length) {
    struct {
        uint32_t kind, length;
        uint64_t inode, argument;
    } header = {kind, length, inode, argument};
    struct iovec parts[2] = {{&header, sizeof header}, {(void *)payload, length}};
    if (syscall(SYS_writev, journal, parts, 2) != (long)(sizeof header + length)) abort();
}

/* The path relative to the root, or NULL if it is not below the root. `buffer` has 2 * PATH_MAX bytes. */
static const char *relative(int directory, const char *path, char *buffer) {
    if (journal < 0) return NULL;
    if (path[0] != '/') {
        char link[64] = "/proc/self/cwd";
        if (directory != AT_FDCWD) sprintf(link, "/proc/self/fd/%d", directory);
        ssize_t length = readlink(link, buffer, PATH_MAX);
        if (length < 0) return NULL;
        snprintf(buffer + length, PATH_MAX, "/%s", path);
        path = buffer;
    }
    size_t length = strlen(root);
    if (strncmp(path, root, length) || (path[length] && path[length] != '/')) return NULL;
    return path + length;
}

static uint64_t inode_of(int fd) { return fd >= 0 && fd < DESCRIPTORS_MAX ? inodes[fd] : 0; }

static int open_recording(int directory, const char *path, int flags, mode_t mode) {
    char buffer[2 * PATH_MAX];
    const char *name = relative(directory, path, buffer);
    if (!name) return syscall(SYS_openat, directory, path, flags, mode);
    struct stat found;
    lock();
    int existed = !fstatat(directory, path, &found, 0);
    int fd = syscall(SYS_openat, directory, path, flags, mode);
    if (fd >= DESCRIPTORS_MAX) abort();
    if (fd >= 0) {
        fstat(fd, &found);
        inodes[fd] = found.st_ino;
        if (!existed && strstr(name, "/store-index/.tmp")) sprintf(temporary, "%s%s", root, name);
        if (!existed) record(CREATE, found.st_ino, 0, name, strlen(name));
        else if (flags & O_TRUNC) record(TRUNCATE, found.st_ino, 0, NULL, 0);
    }
    unlock();
    return fd;
}

#define OPEN(directory)                      \
    va_list rest;                            \
    va_start(rest, flags);                   \
    mode_t mode = va_arg(rest, int);         \
    va_end(rest);                            \
    return open_recording(directory, path, flags, mode)

int open(const char *path, int flags, ...) { OPEN(AT_FDCWD); }
int open64(const char *path, int flags, ...) { OPEN(AT_FDCWD); }
int openat(int directory, const char *path, int flags, ...) { OPEN(directory); }
int openat64(int directory, const char *path, int flags, ...) { OPEN(directory); }

int close(int fd) {
    if (inode_of(fd)) inodes[fd] = 0;
    return syscall(SYS_close, fd);
}

int closedir(DIR *directory) {
    int (*next)(DIR *) = dlsym(RTLD_NEXT, "closedir");
    if (inode_of(dirfd(directory))) inodes[dirfd(directory)] = 0;
    return next(directory);
}

ssize_t write(int fd, const void *bytes, size_t length) {
    if (!inode_of(fd)) return syscall(SYS_write, fd, bytes, length);
    lock();
    ssize_t written = syscall(SYS_write, fd, bytes, length);
    if (written > 0) record(WRITE, inodes[fd], lseek(fd, 0, SEEK_CUR) - written, bytes, written);
    unlock();
    return written;
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    if (!inode_of(fd)) return syscall(SYS_pwrite64, fd, bytes, length, offset);
    lock();
    ssize_t written = syscall(SYS_pwrite64, fd, bytes, length, offset);
    if (written > 0) record(WRITE, inodes[fd], offset, bytes, written);
    unlock();
    return written;
}

int ftruncate64(int fd, off64_t length) {
    lock();
    int result = syscall(SYS_ftruncate, fd, length);
    if (!result && inode_of(fd)) record(TRUNCATE, inodes[fd], length, NULL, 0);
    unlock();
    return result;
}

static int sync_recording(int fd, long call) {
    uint64_t inode = inode_of(fd);
    if (!inode) return syscall(call, fd);
    lock();
    uint64_t number = ++syncs;
    record(SYNC_BEGIN, inode, number, NULL, 0);
    unlock();
    int result = syscall(call, fd);
    lock();
    if (!result) record(SYNC_END, inode, number, NULL, 0);
    unlock();
    return result;
}

int fsync(int fd) { return sync_recording(fd, SYS_fsync); }
int fdatasync(int fd) { return sync_recording(fd, SYS_fdatasync); }

/* This makes nothing durable. The node replaces the function, so a record shows that the replacement was not linked. */
int sync_file_range(int fd, off64_t offset, off64_t length, unsigned flags) {
    lock();
    if (inode_of(fd)) record(RANGE_SYNC, inodes[fd], 0, NULL, 0);
    unlock();
    return syscall(SYS_sync_file_range, fd, offset, length, flags);
}

int mkdir(const char *path, mode_t mode) {
    char buffer[2 * PATH_MAX];
    const char *name = relative(AT_FDCWD, path, buffer);
    struct stat made;
    lock();
    int result = syscall(SYS_mkdirat, AT_FDCWD, path, mode);
    if (name && !result && !stat(path, &made)) record(MKDIR, made.st_ino, 0, name, strlen(name));
    unlock();
    return result;
}

int rename(const char *from, const char *to) {
    char first[2 * PATH_MAX], second[2 * PATH_MAX], both[4 * PATH_MAX];
    const char *old = relative(AT_FDCWD, from, first), *new = relative(AT_FDCWD, to, second);
    lock();
    int result = renameat(AT_FDCWD, from, AT_FDCWD, to);
    if (old && new && !result) record(RENAME, 0, 0, both, sprintf(both, "%s\n%s", old, new));
    unlock();
    return result;
}

int linkat(int from_directory, const char *from, int to_directory, const char *to, int flags) {
    char buffer[2 * PATH_MAX];
    const char *name = relative(to_directory, to, buffer);
    struct stat linked;
    lock();
    int result = syscall(SYS_linkat, from_directory, from, to_directory, to, flags);
    if (name && !result && !fstatat(to_directory, to, &linked, 0)) record(LINK, linked.st_ino, 0, name, strlen(name));
    unlock();
    return result;
}

int unlinkat(int directory, const char *path, int flags) {
    char buffer[2 * PATH_MAX];
    const char *name = relative(directory, path, buffer);
    lock();
    int result = syscall(SYS_unlinkat, directory, path, flags);
    if (name && !result) record(UNLINK, 0, 0, name, strlen(name));
    unlock();
    return result;
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }
