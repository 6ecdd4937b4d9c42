/* Process-level metrics. The process_* names match those of the Prometheus client libraries. */
#include "base/metrics/process.h"

#include <stdio.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/file.h"
#include "base/log.h"
#include "base/tls/tls.h"

uint64_t kw_resident_bytes(void) {
    long pages = 0;
    char text[128];
    (void)kw_file_read_text(AT_FDCWD, "/proc/self/statm", text, sizeof(text));
    if (sscanf(text, "%*s %ld", &pages) != 1) return 0;
    return (uint64_t)(pages * sysconf(_SC_PAGESIZE));
}

static void expose_tls(struct kw_exposition *e) {
    static const char *const outcomes[KW_TLS_OUTCOMES] = {
        [KW_TLS_FULL] = "full", [KW_TLS_RESUMED] = "resumed", [KW_TLS_FAILED] = "failed"};
    struct kw_tls_stats tls = kw_tls_stats();
    const struct {
        const char *name;
        const uint64_t *handshakes;
        int64_t expires_s;
    } roles[] = {{"server", tls.accepted, tls.server_expires_s}, {"client", tls.opened, tls.client_expires_s}};
    kw_expose_family(e, "keyway_tls_handshakes_total", KW_COUNTER,
                     "TLS handshakes by outcome: full, resumed or failed.");
    for (size_t i = 0; tls.enabled && i < KW_ARRAY_LEN(roles); i++) {
        for (size_t outcome = 0; outcome < KW_TLS_OUTCOMES; outcome++) {
            kw_expose_label(e, "role", roles[i].name);
            kw_expose_label(e, "outcome", outcomes[outcome]);
            kw_expose_value(e, roles[i].handshakes[outcome]);
        }
    }
    kw_expose_family(e, "keyway_tls_certificate_expiry_timestamp_seconds", KW_GAUGE,
                     "Unix time at which this process's certificate expires.");
    for (size_t i = 0; i < KW_ARRAY_LEN(roles); i++) {
        if (roles[i].expires_s <= 0) continue;
        kw_expose_label(e, "role", roles[i].name);
        kw_expose_value(e, (uint64_t)roles[i].expires_s);
    }
}

void kw_expose_process(struct kw_exposition *e, const char *program, uint64_t started_s) {
    struct rusage usage = {0};
    struct timeval cpu;
    getrusage(RUSAGE_SELF, &usage);
    timeradd(&usage.ru_utime, &usage.ru_stime, &cpu);
    struct kw_log_counts log = kw_log_counts();
    const struct kw_metric rows[] = {
        {"process_start_time_seconds", KW_GAUGE, started_s, "Unix time at which the process started."},
        {"process_resident_memory_bytes", KW_GAUGE, kw_resident_bytes(), "Resident memory size."},
        {"keyway_allocated_bytes", KW_GAUGE, kw_alloc_used_bytes(), "Heap memory in use."},
        {"keyway_log_warnings_total", KW_COUNTER, log.warnings, "Warnings logged."},
        {"keyway_log_dropped_lines_total", KW_COUNTER, log.dropped,
         "Log lines dropped by the rate limit or after a write error."},
    };
    kw_expose_family(e, "keyway_build_info", KW_GAUGE, "Always 1. The labels identify the program and its version.");
    kw_expose_label(e, "program", program);
    kw_expose_label(e, "version", KW_VERSION);
    kw_expose_value(e, 1);
    kw_expose_family(e, "process_cpu_seconds_total", KW_COUNTER, "User and system CPU time.");
    kw_expose_seconds(e, (uint64_t)cpu.tv_sec * 1000000 + (uint64_t)cpu.tv_usec);
    kw_expose_table(e, rows, KW_ARRAY_LEN(rows));
    expose_tls(e);
}
