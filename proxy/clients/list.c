/*
 * CLIENT LIST, INFO and KILL, and KEYWAY CLIENTS. A selection visits every worker. fields.c formats the lines,
 * filter.c decides which clients are selected.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "cluster/topology/topology.h"
#include "proxy/clients/fields.h"
#include "proxy/clients/filter.h"
#include "proxy/clients/handlers.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

/* One line of the list. */
struct listed {
    uint64_t id;
    size_t at, len; /* range in the selection's text */
};

struct selection {
    struct kw_client_filter filter; /* own */
    struct kw_client_fields line;
    struct kw_topology *topology; /* own reference, because the fields borrow from its profile; may be NULL */
    uint64_t me;
    bool kill;
    bool plain; /* the old form CLIENT KILL addr */
    uint64_t killed;
    struct kw_str text;
    struct listed *lines; /* own */
    size_t line_count, line_cap;
};

static const struct kw_server_profile *profile_of(const struct kw_topology *topology) {
    return topology ? &topology->profile : NULL;
}

void kw_cmd_client_info(struct kw_command_call *call) {
    struct kw_client_fields line;
    struct kw_str text = {0};
    kw_client_fields_init(&line, profile_of(call->session->worker->topology));
    kw_client_fields_print(&line, call->session, &text);
    kw_str_resp_verbatim(call->out, call->resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* ---- On each worker. */

static void add_line(struct selection *want, const struct kw_session *session) {
    if (want->line_count == want->line_cap) {
        want->line_cap = want->line_cap ? want->line_cap * 2 : 16;
        want->lines = kw_realloc(want->lines, want->line_cap * sizeof(*want->lines));
    }
    struct listed *line = &want->lines[want->line_count++];
    *line = (struct listed){.id = session->pipeline.id, .at = want->text.len};
    kw_client_fields_print(&want->line, session, &want->text);
    line->len = want->text.len - line->at;
}

static void visit(struct kw_worker *worker, void *context) {
    struct selection *want = context;
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!kw_client_filter_match(&want->filter, session, want->me)) continue;
        if (!want->kill) {
            add_line(want, session);
            continue;
        }
        want->killed++;
        /* A client that kills itself gets the reply before its connection is closed. */
        if (session->pipeline.id == want->me) {
            kw_session_close_after_reply(session);
        } else {
            kw_session_close(session);
        }
    }
}

/* ---- On the worker of the client that asked. */

static int by_id(const void *a, const void *b) {
    const struct listed *one = a, *two = b;
    return (one->id > two->id) - (one->id < two->id);
}

static void append_line(const struct selection *want, const struct listed *line, struct kw_str *out) {
    if (line) kw_str_append(out, want->text.data + line->at, line->len);
}

/* Clients are listed from the oldest to the newest, or in the order of the ids that were given. */
static void finish_list(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    struct selection *want = context;
    const struct kw_client_condition *ids = &want->filter.is[KW_BY_ID];
    struct kw_str text = {0};
    if (want->line_count) qsort(want->lines, want->line_count, sizeof(*want->lines), by_id);
    for (size_t i = 0; !ids->set && i < want->line_count; i++) append_line(want, &want->lines[i], &text);
    for (size_t i = 0; want->line_count && i < ids->id_count; i++) {
        struct listed key = {.id = ids->ids[i]};
        append_line(want, bsearch(&key, want->lines, want->line_count, sizeof(key), by_id), &text);
    }
    kw_str_resp_verbatim(out, resp, text.data ? text.data : "", text.len);
    kw_str_deinit(&text);
}

static void finish_kill(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    struct selection *want = context;
    if (!want->plain) {
        kw_str_resp_int(out, (long long)want->killed);
    } else if (want->killed) {
        kw_str_resp_simple(out, "OK");
    } else {
        kw_str_resp_error(out, "ERR No such client");
    }
}

/* ---- The commands. */

static void selection_free(void *context) {
    struct selection *want = context;
    kw_client_filter_deinit(&want->filter);
    kw_topology_unref(want->topology);
    kw_str_deinit(&want->text);
    kw_free(want->lines);
    kw_free(want);
}

static struct selection *selection_new(struct kw_command_call *call) {
    struct kw_topology *topology = call->session->worker->topology;
    struct selection *want = kw_calloc(1, sizeof(*want));
    want->me = call->session->pipeline.id;
    want->filter.users = call->session->worker->users;
    want->topology = topology ? kw_topology_ref(topology) : NULL;
    return want;
}

/* Starts the visit, unless an error has been written. */
static void run_selection(struct kw_command_call *call, struct selection *want) {
    if (call->out->len) {
        selection_free(want);
        return;
    }
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    struct kw_visit round = {visit, want->kill ? finish_kill : finish_list, selection_free, want};
    /* A client that kills itself must not run the commands behind this one. */
    if (want->kill && !want->filter.skip_me) call->session->pipeline.wait_idle = true;
    kw_visit_start(call->session->worker, req, &round);
}

void kw_cmd_client_list(struct kw_command_call *call) {
    struct selection *want = selection_new(call);
    kw_client_fields_init(&want->line, profile_of(want->topology));
    kw_client_filter_list(&want->filter, kw_topology_generation(want->topology), call->argv + 2, call->argc - 2,
                          call->out);
    run_selection(call, want);
}

/* Accepts every filter, whatever the servers support. */
void kw_cmd_keyway_clients(struct kw_command_call *call) {
    struct selection *want = selection_new(call);
    kw_client_fields_init_own(&want->line);
    kw_client_filter_list(&want->filter, KW_VALKEY_9_0, call->argv + 2, call->argc - 2, call->out);
    run_selection(call, want);
}

void kw_cmd_client_kill(struct kw_command_call *call) {
    struct selection *want = selection_new(call);
    want->kill = true;
    want->plain = call->argc == 3;
    if (want->plain) {
        kw_client_filter_addr(&want->filter, &call->argv[2]);
    } else {
        want->filter.skip_me = true;
        kw_client_filter_kill(&want->filter, kw_topology_generation(want->topology), call->argv + 2, call->argc - 2,
                              call->out);
    }
    run_selection(call, want);
}
