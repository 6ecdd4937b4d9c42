/* Raises the process's limit of file descriptors as far as needed and allowed. */
#include "base/net/descriptors.h"

#include <limits.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/error.h"
#include "base/log.h"

/* Tries to raise the limit to `want`. Returns the limit that holds now. */
static long long raise_to(long long want) {
    struct rlimit limit;
    if (getrlimit(RLIMIT_NOFILE, &limit)) return INT_MAX;
    if (limit.rlim_cur < (rlim_t)want) {
        struct rlimit more = limit;
        more.rlim_cur = (rlim_t)want < limit.rlim_max ? (rlim_t)want : limit.rlim_max;
        if (setrlimit(RLIMIT_NOFILE, &more) == 0) limit = more;
    }
    return limit.rlim_cur < INT_MAX ? (long long)limit.rlim_cur : INT_MAX;
}

static long long kept(long long limit, long long reserve) {
    return reserve < limit / 2 ? reserve : limit / 2;
}

struct kw_descriptors kw_descriptors_ask(long long wanted, long long reserve) {
    long long limit = raise_to(2 * wanted + reserve);
    long long room = limit - kept(limit, reserve);
    if (room < 1) room = 1;
    return (struct kw_descriptors){
        .clients = wanted < room ? wanted : room,
        .end = (int)room,
        .links_end = (int)(room + (limit - room) / 2),
    };
}

int kw_descriptors_next(int any) {
    int fd = dup(any);
    if (fd < 0) return INT_MAX;
    close(fd);
    return fd;
}

struct kw_descriptors kw_descriptors_fit(long long wanted, long long reserve) {
    struct kw_descriptors got = kw_descriptors_ask(wanted, reserve);
    if (got.clients < wanted) {
        long long limit = raise_to(0);
        kw_log(KW_LOG_WARNING,
               "Reduced 'maxclients' from %lld to %lld: the file descriptor limit is %lld, of which %lld are reserved "
               "for backend connections and files. Raise the limit to %lld (`ulimit -n`, or LimitNOFILE= with systemd) "
               "and restart.",
               wanted, got.clients, limit, kept(limit, reserve), wanted + reserve);
    }
    return got;
}

int kw_descriptors_judge(long long wanted, long long reserve, char *why, size_t why_size) {
    struct kw_descriptors got = kw_descriptors_ask(wanted, reserve);
    if (got.clients >= wanted) return 0;
    return kw_error_explain(KW_ELIMIT, why, why_size,
                            "The operating system is not able to handle the specified number of clients, try with %lld",
                            got.clients);
}
