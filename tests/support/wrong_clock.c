// For LD_PRELOAD: moves the wall clock by the number of days to which the symbolic link CLOCK_FILE points. Sets the
// monotonic clock back by the number of seconds to which SLEEP_FILE points, as if the machine had slept that long.

#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The number is the target of a symbolic link, because reading that allocates nothing.
static long number_of(const char *variable) {
    char target[16] = {0};
    return getenv(variable) && readlink(getenv(variable), target, sizeof target - 1) > 0 ? atol(target) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) {
        time->tv_sec += 86400L * number_of("CLOCK_FILE");
    } else if (clock == CLOCK_MONOTONIC) {
        time->tv_sec -= number_of("SLEEP_FILE");
    }
    return result;
}
