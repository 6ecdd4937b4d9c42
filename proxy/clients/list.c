/*
 * CLIENT LIST, CLIENT INFO, CLIENT KILL and KEYWAY CLIENTS. A selection visits every worker, picks clients with
 * filter.c and formats them with fields.c.
 */
#include <stdlib.h>

#include "base/alloc.h"
#include "cluster/topology/topology.h"
#include "proxy/clients/fields.h"
#include "proxy/clients/filter.h"
#include "proxy/clients/handlers.h"
#include "proxy/core/worker.h"
#include "proxy/request/visit.h"

/* One line of output. */
struct client_line {
    uint64_t id;
    size_t offset, len; /* range in the selection's text */
};

struct selection {
    struct kw_client_filter filter; /* owned */
    struct kw_client_fields fields;
    struct kw_topology *topology; /* owned reference, because the fields borrow from its profile; may be NULL */
    uint64_t caller_id;
    bool kill;
    bool legacy_form; /* the legacy form CLIENT KILL addr */
    uint64_t killed;
    struct kw_str text;
    struct client_line *lines; /* owned */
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

static void add_line(struct selection *sel, const struct kw_session *session) {
    if (sel->line_count == sel->line_cap) {
        sel->line_cap = sel->line_cap ? sel->line_cap * 2 : 16;
        sel->lines = kw_realloc(sel->lines, sel->line_cap * sizeof(*sel->lines));
    }
    struct client_line *line = &sel->lines[sel->line_count++];
    *line = (struct client_line){.id = session->pipeline.id, .offset = sel->text.len};
    kw_client_fields_print(&sel->fields, session, &sel->text);
    line->len = sel->text.len - line->offset;
}

static void select_clients(struct kw_worker *worker, void *context) {
    struct selection *sel = context;
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!kw_client_filter_match(&sel->filter, session, sel->caller_id)) continue;
        if (!sel->kill) {
            add_line(sel, session);
            continue;
        }
        sel->killed++;
        /* A client that kills itself gets the reply before its connection is closed. */
        if (session->pipeline.id == sel->caller_id) {
            kw_session_close_after_reply(session);
        } else {
            kw_session_close(session);
        }
    }
}

/* ---- On the calling client's worker. */

static int compare_by_id(const void *a, const void *b) {
    const struct client_line *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

static void append_line(const struct selection *sel, const struct client_line *line, struct kw_str *out) {
    if (line) kw_str_append(out, sel->text.data + line->offset, line->len);
}

/* Lists clients from oldest to newest, or in argument order if IDs were given. */
static void finish_list(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    struct selection *sel = context;
    const struct kw_client_condition *ids = &sel->filter.is[KW_BY_ID];
    struct kw_str text = {0};
    if (sel->line_count) qsort(sel->lines, sel->line_count, sizeof(*sel->lines), compare_by_id);
    for (size_t i = 0; !ids->set && i < sel->line_count; i++) append_line(sel, &sel->lines[i], &text);
    for (size_t i = 0; sel->line_count && i < ids->id_count; i++) {
        struct client_line key = {.id = ids->ids[i]};
        append_line(sel, bsearch(&key, sel->lines, sel->line_count, sizeof(key), compare_by_id), &text);
    }
    kw_str_resp_verbatim(out, resp, text.data ? text.data : "", text.len);
    kw_str_deinit(&text);
}

static void finish_kill(struct kw_worker *worker, void *context, int resp, struct kw_str *out) {
    (void)worker;
    (void)resp;
    struct selection *sel = context;
    if (!sel->legacy_form) {
        kw_str_resp_int(out, (long long)sel->killed);
    } else if (sel->killed) {
        kw_str_resp_simple(out, "OK");
    } else {
        kw_str_resp_error(out, "ERR No such client");
    }
}

/* ---- Command handlers. */

static void selection_free(void *context) {
    struct selection *sel = context;
    kw_client_filter_deinit(&sel->filter);
    kw_topology_unref(sel->topology);
    kw_str_deinit(&sel->text);
    kw_free(sel->lines);
    kw_free(sel);
}

static struct selection *selection_new(struct kw_command_call *call) {
    struct kw_topology *topology = call->session->worker->topology;
    struct selection *sel = kw_calloc(1, sizeof(*sel));
    sel->caller_id = call->session->pipeline.id;
    sel->filter.users = call->session->worker->users;
    sel->topology = topology ? kw_topology_ref(topology) : NULL;
    return sel;
}

/* Starts visiting the workers, unless parsing has already written an error. */
static void run_selection(struct kw_command_call *call, struct selection *sel) {
    if (call->out->len) {
        selection_free(sel);
        return;
    }
    struct kw_request *req = kw_request_new_async(&call->session->pipeline, call->cmd);
    struct kw_visit visit = {select_clients, sel->kill ? finish_kill : finish_list, selection_free, sel};
    /* A client that kills itself must not run the commands pipelined after this one. */
    if (sel->kill && !sel->filter.skip_me) call->session->pipeline.wait_idle = true;
    kw_visit_start(call->session->worker, req, &visit);
}

void kw_cmd_client_list(struct kw_command_call *call) {
    struct selection *sel = selection_new(call);
    kw_client_fields_init(&sel->fields, profile_of(sel->topology));
    kw_client_filter_parse_list(&sel->filter, kw_topology_generation(sel->topology), call->argv + 2, call->argc - 2,
                                call->out);
    run_selection(call, sel);
}

/* Accepts every filter, whatever the servers support. */
void kw_cmd_keyway_clients(struct kw_command_call *call) {
    struct selection *sel = selection_new(call);
    kw_client_fields_init_keyway(&sel->fields);
    kw_client_filter_parse_list(&sel->filter, KW_VALKEY_9_0, call->argv + 2, call->argc - 2, call->out);
    run_selection(call, sel);
}

void kw_cmd_client_kill(struct kw_command_call *call) {
    struct selection *sel = selection_new(call);
    sel->kill = true;
    sel->legacy_form = call->argc == 3;
    if (sel->legacy_form) {
        kw_client_filter_addr(&sel->filter, &call->argv[2]);
    } else {
        sel->filter.skip_me = true;
        kw_client_filter_parse_kill(&sel->filter, kw_topology_generation(sel->topology), call->argv + 2, call->argc - 2,
                                    call->out);
    }
    run_selection(call, sel);
}
