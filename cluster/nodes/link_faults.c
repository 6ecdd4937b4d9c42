/* Chooses the faults of control links from a test's plan, and carries them out on the connection's stream. */
#include "cluster/nodes/link_faults.h"

#include <ctype.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/alloc.h"
#include "base/arg.h"
#include "base/log.h"
#include "base/module_version.h"
#include "base/str.h"

enum kind { DELAY_COMMAND, DELAY_REPLY, LATE_COMMAND, LOSE_COMMAND, LOSE_REPLY, PAUSE, PAUSE_AFTER, KINDS };

enum {
    PLAN_SIZE = 256,
    COMMAND_CLASSES = 1024,
    FULL_CHANCE_USES = 8, /* of one class of commands in one plan */
    DELAY_DOUBLINGS = 8,
    DELAY_MIN_MS = 16,
    BREAK_MS = 5,
};

static const char *const kind_names[KINDS] = {"delay-command", "delay-reply", "late-command", "lose-command",
                                              "lose-reply",    "pause",       "pause-after"};

struct kw_link_fault {
    enum kind kind;
    uv_timer_t timer;
    struct kw_stream *stream;
    struct kw_link_fault **current; /* the connection's pointer to this fault */
    struct kw_str held;             /* owned; the output that has not arrived yet */
    unsigned delay_ms;
    bool is_abandoned; /* the link has given up on the connection */
};

const char *kw_link_faults_path;

static struct plan {
    char text[PLAN_SIZE];
    char only[PLAN_SIZE];
    unsigned long per_mille[KINDS];
    unsigned random;
    unsigned uses[COMMAND_CLASSES];
} plan;

void kw_link_faults_enable(const char *path) {
    if (!path || !path[0]) return;
    kw_link_faults_path = path;
    kw_log(KW_LOG_WARNING,
           "FAULT INJECTION IS ENABLED by KEYWAY_TEST_LINK_FAULTS. This node delays and drops its commands to the "
           "Redis nodes, and stops itself, as %s specifies. Unset the variable unless this is a test.",
           path);
}

/* ---- choosing a fault */

static void parse_plan(char *text) {
    char *rest = NULL, *only = strstr(text, "only=");
    if (only) {
        snprintf(plan.only, sizeof(plan.only), "%s", only + strlen("only="));
        *only = '\0';
    }
    for (char *name = strtok_r(text, " \n", &rest); name; name = strtok_r(NULL, " \n", &rest)) {
        char *value = strchr(name, '=');
        if (!value) continue;
        *value++ = '\0';
        if (strcmp(name, "seed") == 0) plan.random = (unsigned)strtoul(value, NULL, 10);
        for (unsigned kind = 0; kind < KINDS; kind++) {
            if (strcmp(name, kind_names[kind]) == 0) plan.per_mille[kind] = strtoul(value, NULL, 10);
        }
    }
}

static void read_plan(void) {
    char text[PLAN_SIZE] = "";
    FILE *file = fopen(kw_link_faults_path, "re");
    if (file) {
        if (!fgets(text, sizeof(text), file)) text[0] = '\0';
        fclose(file);
    }
    if (strcmp(text, plan.text) == 0) return;
    plan = (struct plan){0};
    memcpy(plan.text, text, sizeof(text));
    parse_plan(text);
}

static unsigned draw(unsigned limit) {
    KW_ASSERT(limit > 0);
    return (unsigned)rand_r(&plan.random) % limit;
}

static size_t length_of(const char **argv, const size_t *argv_len, int index) {
    return argv_len ? argv_len[index] : strlen(argv[index]);
}

static bool contains(int argc, const char **argv, const size_t *argv_len, const char *text) {
    struct kw_str line = {0};
    for (int i = 0; i < argc; i++) {
        kw_str_append(&line, argv[i], length_of(argv, argv_len, i));
        kw_str_append_text(&line, " ");
    }
    bool is_found = memmem(line.data, line.len, text, strlen(text)) != NULL;
    kw_str_deinit(&line);
    return is_found;
}

/* Hashes the letters of the command's name and of its subcommand or script. */
static unsigned class_of(int argc, const char **argv, const size_t *argv_len) {
    unsigned hash = 0;
    for (int i = 0; i < argc && i < 2; i++) {
        size_t len = length_of(argv, argv_len, i);
        for (size_t at = 0; at < len; at++) {
            if (isalpha((unsigned char)argv[i][at])) hash = hash * 31 + (unsigned char)argv[i][at];
        }
    }
    return hash % COMMAND_CLASSES;
}

/* Returns KINDS for none. A command that repeats gets fewer and fewer faults, so that rare steps get their share. */
static enum kind choose_kind(unsigned command_class) {
    unsigned long number = draw(1000 * (1 + plan.uses[command_class]++ / FULL_CHANCE_USES));
    unsigned kind = 0;
    while (kind < KINDS && number >= plan.per_mille[kind]) number -= plan.per_mille[kind++];
    return (enum kind)kind;
}

/* Shows only the name of the command, because an argument can be a password. */
static void log_fault(enum kind kind, unsigned command_class, const char **argv, const size_t *argv_len) {
    kw_log(KW_LOG_WARNING, "Injected fault %s at %.*s (class %u).", kind_names[kind], (int)length_of(argv, argv_len, 0),
           argv[0], command_class);
}

/* ---- carrying it out */

static bool holds_output(const struct kw_link_fault *fault) {
    return fault->kind == DELAY_COMMAND || fault->kind == LATE_COMMAND || fault->kind == LOSE_COMMAND;
}

static bool is_delay(enum kind kind) {
    return kind == DELAY_COMMAND || kind == DELAY_REPLY;
}

static bool is_pause(enum kind kind) {
    return kind == PAUSE || kind == PAUSE_AFTER;
}

static void on_timer_closed(uv_handle_t *handle) {
    struct kw_link_fault *fault = handle->data;
    kw_str_deinit(&fault->held);
    kw_free(fault);
}

static void end_fault(struct kw_link_fault *fault) {
    KW_ASSERT(*fault->current == fault);
    *fault->current = NULL;
    if (fault->is_abandoned) kw_stream_close(fault->stream);
    uv_close((uv_handle_t *)&fault->timer, on_timer_closed);
}

static void on_timer(uv_timer_t *timer) {
    struct kw_link_fault *fault = timer->data;
    if (!is_delay(fault->kind) && !fault->is_abandoned) {
        fault->stream->ops->on_end(fault->stream, UV_ECONNRESET); /* which calls kw_link_faults_close() */
        return;
    }
    /* A write error surfaces on the next read. */
    if (fault->held.len) (void)kw_stream_write(fault->stream, fault->held.data, fault->held.len);
    if (fault->kind == DELAY_REPLY) kw_stream_read(fault->stream, true);
    end_fault(fault);
}

void kw_link_faults_inject(struct kw_link_fault **current, struct kw_stream *stream, bool moves_keys, int argc,
                           const char **argv, const size_t *argv_len) {
    KW_ASSERT(kw_link_faults_path && argc > 0);
    read_plan();
    bool is_eligible = plan.only[0] ? contains(argc, argv, argv_len, plan.only) : moves_keys;
    if (*current || !is_eligible) return;
    if (kw_starts_with(argv[0], length_of(argv, argv_len, 0), KW_DEADLINE_TAG)) {
        argc--;
        argv++;
        if (argv_len) argv_len++;
    }
    unsigned command_class = class_of(argc, argv, argv_len);
    enum kind kind = choose_kind(command_class);
    if (kind == KINDS) return;
    log_fault(kind, command_class, argv, argv_len);

    struct kw_link_fault *fault = *current = kw_calloc(1, sizeof(*fault));
    *fault = (struct kw_link_fault){.kind = kind, .stream = stream, .current = current};
    fault->delay_ms = (unsigned)DELAY_MIN_MS << draw(DELAY_DOUBLINGS + 1);
    if (kind == DELAY_REPLY || kind == LOSE_REPLY) kw_stream_read(stream, false);
    int rc = uv_timer_init(stream->tcp.loop, &fault->timer);
    KW_ASSERT(rc == 0);
    fault->timer.data = fault;
    if (!is_pause(kind)) uv_timer_start(&fault->timer, on_timer, is_delay(kind) ? fault->delay_ms : BREAK_MS, 0);
}

int kw_link_faults_write(struct kw_link_fault *fault, const void *bytes, size_t len) {
    KW_ASSERT(!fault->is_abandoned);
    if (holds_output(fault)) {
        kw_str_append(&fault->held, bytes, len);
        return 0;
    }
    /* A corked link checks its gate once more before it writes. The worst time for a pause is after that. */
    if (fault->kind == PAUSE) (void)raise(SIGSTOP);
    int err = kw_stream_write(fault->stream, bytes, len);
    if (fault->kind == PAUSE_AFTER) (void)raise(SIGSTOP);
    if (is_pause(fault->kind)) end_fault(fault);
    return err;
}

void kw_link_faults_close(struct kw_link_fault *fault) {
    KW_ASSERT(!fault->is_abandoned);
    fault->is_abandoned = true;
    kw_stream_read(fault->stream, false);
    if (fault->kind == LATE_COMMAND) {
        uv_timer_start(&fault->timer, on_timer, fault->delay_ms, 0);
    } else if (fault->kind != DELAY_COMMAND) {
        end_fault(fault);
    }
}
