/* Raises the process's limit of file descriptors as far as needed and allowed. */
#include "base/net/descriptors.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/error.h"
#include "base/log.h"

/* Tries to raise the limit to `want`. Returns the resulting limit. */
static long long raise_to(long long want) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit)) return INT_MAX;
    if (limit.rlim_cur < (rlim_t)want) {
        struct rlimit raised = limit;
        raised.rlim_cur = (rlim_t)want < limit.rlim_max ? (rlim_t)want : limit.rlim_max;
        if (setrlimit(RLIMIT_NOFILE, &raised) == 0) limit = raised;
    }
    return limit.rlim_cur < INT_MAX ? (long long)limit.rlim_cur : INT_MAX;
}

static long long capped_reserve(long long limit, long long reserve) {
    return reserve < limit / 2 ? reserve : limit / 2;
}

struct kw_descriptors kw_descriptors_request(long long wanted, long long reserve) {
    long long limit = raise_to(2 * wanted + reserve);
    long long capacity = limit - capped_reserve(limit, reserve);
    if (capacity < 1) capacity = 1;
    return (struct kw_descriptors){
        .clients = wanted < capacity ? wanted : capacity,
        .end = (int)capacity,
        .links_end = (int)(capacity + (limit - capacity) / 2),
    };
}

int kw_descriptors_next(int any) {
    int fd = dup(any);
    if (fd < 0) return INT_MAX;
    close(fd);
    return fd;
}

struct kw_descriptors kw_descriptors_fit(long long wanted, long long reserve) {
    struct kw_descriptors budget = kw_descriptors_request(wanted, reserve);
    if (budget.clients < wanted) {
        long long limit = raise_to(0);
        kw_log(KW_LOG_WARNING,
               "Reduced 'maxclients' from %lld to %lld: the file descriptor limit is %lld, of which %lld are reserved "
               "for backend connections and files. Raise the limit to %lld (`ulimit -n`, or LimitNOFILE= with systemd) "
               "and restart.",
               wanted, budget.clients, limit, capped_reserve(limit, reserve), wanted + reserve);
    }
    return budget;
}

int kw_descriptors_copy(int fd) {
    return fcntl(fd, F_DUPFD_CLOEXEC, 0);
}

void kw_descriptors_close_copy(int copy) {
    close(copy);
}

int kw_descriptors_check(long long wanted, long long reserve, char *why, size_t why_size) {
    struct kw_descriptors budget = kw_descriptors_request(wanted, reserve);
    if (budget.clients >= wanted) return 0;
    return kw_error_explain(KW_ELIMIT, why, why_size,
                            "The operating system is not able to handle the specified number of clients, try with %lld",
                            budget.clients);
}
