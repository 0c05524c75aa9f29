/* A preloaded library that puts the wall clock of a process a year ahead, while the file ODRADEK_WRONG_CLOCK exists. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    static typeof(clock_gettime) *real;
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(clock, time), error = errno;
    const char *flag = clock == CLOCK_REALTIME ? getenv("ODRADEK_WRONG_CLOCK") : NULL;
    if (result == 0 && flag && access(flag, F_OK) == 0) time->tv_sec += 365L * 86400;
    errno = error;
    return result;
}
