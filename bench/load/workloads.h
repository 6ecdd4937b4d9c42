/*
 * Workload definitions. A command is a string of space-separated arguments, with the placeholders listed in frame.h. A
 * workload sends its commands round-robin.
 */
#pragma once

enum load_workload_kind {
    LOAD_COMMANDS, /* requests and replies */
    LOAD_STREAM,   /* requests depend on earlier replies */
    LOAD_FANOUT,   /* a request completes when all subscribers have the message */
    LOAD_IDLE,     /* connections stay open without traffic */
};

enum { LOAD_WORKLOAD_COMMANDS = 5 };

struct load_workload {
    const char *name;
    const char *summary;
    enum load_workload_kind kind;
    const char *commands[LOAD_WORKLOAD_COMMANDS + 1]; /* NULL-terminated; if empty, --command applies */
    const char *repeat; /* arguments appended `times` times to the first command; split by slot in cluster mode */
    unsigned times;
    const char *fill; /* the command that writes item number __item__ */
    bool script;      /* load load_script first, for __sha__ */
};

/* Returns the workload with this name, or NULL. */
const struct load_workload *load_workload_find(const char *name);

/* Returns the workload after `workload`, or the first one if it is NULL. Returns NULL after the last one. */
const struct load_workload *load_workload_next(const struct load_workload *workload);

/* The Lua rate limiter for workloads that set `script`. */
extern const char load_script[];
