/*
 * The entry point of the simulator's build of the module. That build has all of module/lease/, module/server/ and
 * module/lib/. This file takes the place of main.c, commands.c and filter/, which also connect every other feature.
 */
#include "tests/unit/cluster/failover_plan/module/entry.h"

#include <stdlib.h>
#include <time.h>

#include "module/lease/aof.h"
#include "module/lease/fence.h"
#include "module/lease/identity.h"
#include "module/lease/idle.h"
#include "module/lease/lease.h"
#include "module/lease/order.h"
#include "module/lease/stall.h"
#include "module/server/argument.h"
#include "module/server/call.h"
#include "module/server/client.h"
#include "module/server/pause.h"
#include "module/server/stable_slots.h"

static const struct sim_system *host;

/* ---- The operating system */

int __wrap_clock_gettime(clockid_t clock, struct timespec *now);
int __wrap_clock_gettime(clockid_t clock KW_UNUSED, struct timespec *now) {
    uint64_t ms = host->clock_ms();
    *now = (struct timespec){(time_t)(ms / 1000), (long)(ms % 1000) * 1000000};
    return 0;
}

int __wrap_open(const char *path, int flags, ...);
int __wrap_open(const char *path KW_UNUSED, int flags, ...) {
    return host->open(flags);
}

ssize_t __wrap_read(int fd, void *bytes, size_t size);
ssize_t __wrap_read(int fd KW_UNUSED, void *bytes, size_t size) {
    return host->read(bytes, size);
}

ssize_t __wrap_pwrite(int fd, const void *bytes, size_t size, off_t offset);
ssize_t __wrap_pwrite(int fd KW_UNUSED, const void *bytes, size_t size, off_t offset KW_UNUSED) {
    return host->write(bytes, size);
}

int __wrap_fsync(int fd);
int __wrap_fsync(int fd KW_UNUSED) {
    return host->fsync();
}

int __wrap_close(int fd);
int __wrap_close(int fd KW_UNUSED) {
    return 0;
}

int __wrap_unlink(const char *path);
int __wrap_unlink(const char *path KW_UNUSED) {
    return host->unlink();
}

FILE *__wrap_fopen(const char *path, const char *mode);
FILE *__wrap_fopen(const char *path KW_UNUSED, const char *mode KW_UNUSED) {
    return host->open_boot_id();
}

/* ---- The server */

static void on_event(uint64_t event, uint64_t phase) {
    kw_idle_on_event(event);
    if (event == RM_EVENT_LOOP) {
        kw_lease_on_loop();
        if (phase == RM_LOOP_AFTER_SLEEP) kw_server_pause_on_loop();
        kw_stall_on_loop(phase == RM_LOOP_AFTER_SLEEP);
        return;
    }
    if (event == RM_EVENT_SHUTDOWN) kw_lease_on_shutdown();
    if (event == RM_EVENT_CRON) kw_lease_on_cron();
    if (event == RM_EVENT_PRIMARY_LINK) kw_lease_on_primary_link(phase == RM_LINK_UP);
    if (event == RM_EVENT_ROLE) kw_lease_on_role_change();
    if (event == RM_EVENT_ROLE || event == RM_EVENT_LOADING) kw_stable_slots_forget();
    if (event == RM_EVENT_ROLE || event == RM_EVENT_LOADING || event == RM_EVENT_CONFIG) kw_identity_invalidate();
    if (event == RM_EVENT_LOADING) kw_lease_on_loading(phase);
}

/* The clients send only SET and WAIT. */
static void filter(rm_command *command) {
    kw_idle_on_command(command);
    if (kw_server_call_is_running) return;
    struct kw_text name = kw_argument(command, 0);
    kw_lease_before_command(name);
    if (rm.AvoidReplicaTraffic()) kw_server_pause_note_command();
    if (kw_text_is(name, "set")) {
        kw_stall_may_have_written = true;
        if (kw_fence_is_rejecting) kw_argument_replace(command, 0, KW_TEXT("KW.LOCKED"));
    } else if (kw_text_is(name, "wait")) {
        kw_lease_on_wait();
        kw_aof_on_wait();
    } else if (kw_text_is(name, "psync")) {
        if (!kw_lease_allows_sync(command)) kw_argument_replace(command, 0, KW_TEXT("KW.UNLEASED"));
    } else if (kw_text_is(name, "replconf")) {
        kw_lease_on_replconf(command);
    } else if (kw_text_is(name, "config")) {
        (void)kw_divergence_check();
    } else if (kw_text_is(name, "cluster") && !kw_lease_order_rejects(command)) {
        kw_stable_slots_on_command(kw_argument(command, 1));
    }
}

static int run_command(rm_context *context, rm_string **argv, int argc) {
    struct kw_text name = kw_text_of(argv[0]);
    if (kw_text_is(name, "kw.lease")) return kw_lease_command(context, argv, argc);
    if (kw_text_is(name, "kw.managed")) return kw_lease_order_managed_command(context, argv, argc);
    if (kw_text_is(name, "kw.unleased")) return kw_fence_unleased_command(context, argv, argc);
    if (kw_text_is(name, "kw.locked")) return rm.ReplyWithError(context, "LOADING");
    return rm.ReplyWithSimpleString(context, "OK"); /* the commands of other features have nothing to do here */
}

struct sim_module sim_module_load(const rm_api *api, const struct sim_system *system, rm_context *context) {
    if (kw_context) abort(); /* the previous process's copy was not unloaded */
    rm = *api;
    kw_context = context;
    host = system;
    kw_lease_init(context);
    return (struct sim_module){.on_event = on_event,
                               .on_data_change = kw_idle_interrupt,
                               .filter = filter,
                               .run_command = run_command,
                               .print_info = kw_lease_print_info,
                               .rule = kw_lease,
                               .is_fenced = &kw_fence_is_rejecting};
}
