// For LD_PRELOAD: moves the wall clock by the number of days to which the symbolic link CLOCK_FILE points.

#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    char target[16] = {0};
    // The number is the target of a symbolic link, because reading that allocates nothing.
    if (clock == CLOCK_REALTIME && getenv("CLOCK_FILE") && readlink(getenv("CLOCK_FILE"), target, sizeof target - 1) > 0) {
        time->tv_sec += 86400L * atol(target);
    }
    return result;
}
