// Disk and clock faults for a process that loads this library with LD_PRELOAD. It knows no file format.
//
// FAULT_CONTROL names a file with a `struct control`, which lab/shim.go changes while the process runs.
//
// FAULT_JOURNAL names a directory on the file system of the data. Before each write to a regular file, the old bytes are
// appended to `journal` there, and so is a mark after each sync. After a kill, lab/power.go can then undo the writes
// that no sync covered. The directory also has a hard link to each file, named by its inode number: it follows renames,
// and keeps the number from being reused.
//
// Not modelled: the loss of directory entries and truncations, and writes through mmap or io_uring.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct control {
    _Atomic int64_t sync_delay_microseconds;
    _Atomic int64_t clock_offset_seconds;
};

enum { WRITE, SYNC };

struct record {
    int64_t kind;
    int64_t inode;
    int64_t offset;     // WRITE: in the file. SYNC: the length of the journal when the sync began
    int64_t length;     // of the write
    int64_t old_size;   // of the file
    int64_t old_length; // of the overwritten bytes, which follow the record
};

static struct control no_faults, *control = &no_faults;
static int directory = -1, journal = -1;
// Keeps the journal in the order of the writes, and keeps a sync from beginning between a record and its write.
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static void require(int condition, const char *what) {
    if (!condition) {
        perror(what);
        abort();
    }
}

__attribute__((constructor)) static void start(void) {
    const char *path = getenv("FAULT_CONTROL");
    if (path) {
        int fd = open(path, O_RDONLY);
        control = mmap(NULL, sizeof *control, PROT_READ, MAP_SHARED, fd, 0);
        require(control != MAP_FAILED, "shim: FAULT_CONTROL");
        close(fd);
    }
    path = getenv("FAULT_JOURNAL");
    if (path) {
        directory = open(path, O_DIRECTORY | O_CLOEXEC);
        journal = openat(directory, "journal", O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
        require(journal >= 0, "shim: FAULT_JOURNAL");
    }
}

static int is_tracked(int fd, struct stat *status) {
    return journal >= 0 && fd > STDERR_FILENO && fstat(fd, status) == 0 && S_ISREG(status->st_mode) && status->st_nlink > 0;
}

static void append(struct record record, void *old_bytes) {
    struct iovec parts[] = {{&record, sizeof record}, {old_bytes, record.old_length}};
    require(syscall(SYS_writev, journal, parts, 2) == (long)sizeof record + record.old_length, "shim: journal");
}

static void record_write(int fd, int64_t offset, int64_t length) {
    struct stat status;
    int flags = fcntl(fd, F_GETFL);
    if (!is_tracked(fd, &status) || flags & O_DSYNC) {
        return;
    }
    if (flags & O_APPEND) {
        offset = status.st_size;
    } else if (offset < 0) {
        offset = lseek(fd, 0, SEEK_CUR);
    }
    char path[32], name[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    snprintf(name, sizeof name, "%ju", (uintmax_t)status.st_ino);
    // ENOENT: another thread has just deleted the file.
    if (linkat(AT_FDCWD, path, directory, name, AT_SYMLINK_FOLLOW) != 0 && errno != EEXIST) {
        require(errno == ENOENT, "shim: link");
        return;
    }
    // `fd` may be write-only.
    int reader = openat(directory, name, O_RDONLY | O_CLOEXEC);
    void *old_bytes = malloc(length + 1);
    int64_t old_length = pread(reader, old_bytes, length, offset);
    require(old_length >= 0, "shim: read");
    append((struct record){WRITE, status.st_ino, offset, length, status.st_size, old_length}, old_bytes);
    free(old_bytes);
    close(reader);
}

// An offset of -1 is the file's position.
static ssize_t write_parts(int fd, const struct iovec *parts, int count, off_t offset) {
    struct stat status;
    int tracked = is_tracked(fd, &status);
    if (tracked) {
        int64_t length = 0;
        for (int i = 0; i < count; i++) {
            length += parts[i].iov_len;
        }
        pthread_mutex_lock(&mutex);
        record_write(fd, offset, length);
    }
    ssize_t written = syscall(SYS_pwritev2, fd, parts, count, offset, 0L, 0);
    if (tracked) {
        pthread_mutex_unlock(&mutex);
    }
    return written;
}

ssize_t write(int fd, const void *bytes, size_t length) {
    return write_parts(fd, &(struct iovec){(void *)bytes, length}, 1, -1);
}

ssize_t pwrite(int fd, const void *bytes, size_t length, off_t offset) {
    return write_parts(fd, &(struct iovec){(void *)bytes, length}, 1, offset);
}

ssize_t writev(int fd, const struct iovec *parts, int count) { return write_parts(fd, parts, count, -1); }

ssize_t pwritev(int fd, const struct iovec *parts, int count, off_t offset) {
    return write_parts(fd, parts, count, offset);
}

ssize_t pwrite64(int, const void *, size_t, off64_t) __attribute__((alias("pwrite")));
ssize_t pwritev64(int, const struct iovec *, int, off64_t) __attribute__((alias("pwritev")));

static int64_t microseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static int sync_file(long call, int fd) {
    struct stat status;
    int tracked = is_tracked(fd, &status);
    int64_t covered = 0;
    if (tracked) {
        pthread_mutex_lock(&mutex);
        covered = lseek(journal, 0, SEEK_END);
        pthread_mutex_unlock(&mutex);
    }
    // In steps, so that a stalled sync goes on as soon as the fault ends.
    for (int64_t began = microseconds(); microseconds() - began < control->sync_delay_microseconds;) {
        usleep(1000);
    }
    int result = syscall(call, fd);
    if (tracked && result == 0) {
        pthread_mutex_lock(&mutex);
        append((struct record){.kind = SYNC, .inode = status.st_ino, .offset = covered}, NULL);
        pthread_mutex_unlock(&mutex);
    }
    return result;
}

int fsync(int fd) { return sync_file(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_file(SYS_fdatasync, fd); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*_Atomic real)(clockid_t, struct timespec *);
    if (!real) {
        real = dlsym(RTLD_NEXT, "clock_gettime");
    }
    int result = real(clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += control->clock_offset_seconds;
    }
    return result;
}
