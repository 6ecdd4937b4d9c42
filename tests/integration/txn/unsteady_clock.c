/* A library for LD_PRELOAD. Each reading of the wall clock is up to 3 ms ahead, so that it often steps back. */
#include <sys/time.h>
#include <time.h>

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    long us = now.tv_nsec / 1000 + now.tv_nsec % 3000;
    *time = (struct timeval){now.tv_sec + us / 1000000, us % 1000000};
    return 0;
}
