// Preloaded into a test. While a thread sleeps for a time that ends in MARK nanoseconds,
// CLOCK_MONOTONIC stands still, as on a machine that is suspended. CLOCK_BOOTTIME goes on.

#define _GNU_SOURCE
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define MARK 777
#define SECOND 1000000000LL

// The nanoseconds that the clock has missed; or, if negative, the reading at which it stands.
static _Atomic long long state;

static long long real(void) {
    struct timespec now;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND + now.tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (clock != CLOCK_MONOTONIC) return syscall(SYS_clock_gettime, clock, now);
    long long missed = state;
    long long nanos = missed < 0 ? -missed : real() - missed;
    now->tv_sec = nanos / SECOND;
    now->tv_nsec = nanos % SECOND;
    return 0;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    int suspends = time->tv_sec > 0 && time->tv_nsec == MARK;
    if (suspends) state = state - real();
    int error = syscall(SYS_clock_nanosleep, clock, flags, time, left) ? errno : 0;
    if (suspends) state = state + real();
    return error;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return clock_nanosleep(CLOCK_MONOTONIC, 0, time, left) ? -1 : 0;
}
