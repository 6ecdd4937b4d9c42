/* The interface between the simulator and its build of the lease, which is a shared object. */
#pragma once

#include <stdio.h>
#include <sys/types.h>

#include "module/lease/rule.h"
#include "module/server/api.h"

/* What the lease gets from the operating system. A node has only one file, so these take no path or descriptor. */
struct sim_system {
    uint64_t (*clock_ms)(void);
    int (*open)(int flags);
    ssize_t (*read)(void *bytes, size_t size);
    ssize_t (*write)(const void *bytes, size_t size);
    int (*fsync)(void);
    int (*unlink)(void);
    FILE *(*open_boot_id)(void);
};

/* The entry points and the state of one copy. */
struct sim_module {
    void (*on_event)(uint64_t event, uint64_t phase);
    void (*on_data_change)(void);
    rm_filter_fn *filter;
    rm_command_fn *run_command;
    void (*print_info)(rm_info_context *info);
    const struct kw_lease_rule *rule;
    const bool *is_fenced;
};

typedef struct sim_module sim_module_load_fn(const rm_api *api, const struct sim_system *system, rm_context *context);
__attribute__((visibility("default"))) sim_module_load_fn sim_module_load;
