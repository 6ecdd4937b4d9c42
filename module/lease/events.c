/* Passes the server's events and commands to the parts of the lease, in the order that they rely on. */
#include "module/lease/lease.h"
#include "module/lease/lease_file.h"
#include "module/lease/stop_serving.h"
#include "module/server/calls.h"
#include "module/server/replication.h"
#include "module/server/safety_steps.h"

void kw_lease_on_loop(void) {
    kw_lease_enforce();
    kw_divergence_between_scripts();
    kw_fence_close_links();
    kw_identity_announce();
    kw_aof_update();
}

void kw_lease_on_cron(void) {
    kw_divergence_tick();
    if (kw_lease_file->is_diverged) kw_identity_invalidate(); /* kw_divergence_newest_source() depends on the time */
    kw_aof_invalidate();
}

void kw_lease_on_loading(uint64_t phase) {
    kw_lease_enforce(); /* a node that loads its data reads the cluster bus, but does not run its event loop */
    kw_fence_on_loading();
    kw_divergence_on_loading(phase);
    kw_aof_on_loading(phase == RM_LOADING_ENDED);
}

void kw_lease_on_shutdown(void) {
    (void)kw_divergence_check();
    kw_aof_on_shutdown();
}

void kw_lease_on_replconf(rm_command *replconf) {
    kw_identity_check(replconf);
    kw_aof_on_replconf(replconf);
    kw_divergence_on_replconf(replconf);
}

/* PSYNC must not fail with BUSY, because the replica would fall back to SYNC (findings/replica-falls-back-to-sync.sh).
 */
bool kw_lease_allows_sync(rm_command *sync) {
    if (kw_server_is_in_script() && kw_replication_is_psync(sync)) return false;
    return kw_lease_allows_copy();
}

void kw_lease_print_info(rm_info_context *info) {
    kw_lease_print_rule(info);
    kw_aof_print_info(info);
    rm.InfoAddFieldLongLong(info, "diverged", kw_divergence_check());
    kw_safety_report(KW_SAFETY_LEASE_FILE, kw_lease_file_is_unsaved()); /* a failover must see it at once */
    kw_safety_print_info(info);
    kw_stall_print_info(info);
}
