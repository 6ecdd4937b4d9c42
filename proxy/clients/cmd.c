/*
 * The CLIENT subcommands, and KEYWAY CLIENTS. Others are in pause.c, unblock.c and proxy/tracking/.
 *
 * A selection visits every worker, picks clients with filter.c and formats them with fields.c. LIST and KILL run one
 * selection on each proxy (meta/peer_task.c).
 */
#include "proxy/clients/cmd.h"

#include <stdatomic.h>
#include <stdlib.h>

#include "base/alloc.h"
#include "base/args.h"
#include "base/resp/resp.h"
#include "cluster/topology/topology.h"
#include "proxy/clients/fields.h"
#include "proxy/clients/filter.h"
#include "proxy/clients/pause.h"
#include "proxy/core/server.h"
#include "proxy/core/worker.h"
#include "proxy/meta/peer_task.h"
#include "proxy/pubsub/pubsub.h"
#include "proxy/tracking/tracking.h"

/* ---- The calling connection. */

void kw_client_cmd_id(struct kw_command_call *call) {
    kw_str_resp_int(call->out, (long long)call->session->pipeline.id);
}

void kw_client_cmd_getname(struct kw_command_call *call) {
    const struct kw_session_cold *cold = call->session->cold;
    if (cold && cold->name) {
        kw_str_resp_text(call->out, cold->name);
    } else {
        kw_str_resp_null(call->out, call->resp);
    }
}

/* Parses ON or OFF and writes the reply. Returns the new value, which is `current` after an error. */
static bool parse_switch(struct kw_command_call *call, bool current) {
    bool on = kw_arg_is(&call->argv[2], "on");
    if (!on && !kw_arg_is(&call->argv[2], "off")) {
        kw_str_resp_error(call->out, "ERR syntax error");
        return current;
    }
    kw_str_resp_simple(call->out, "OK");
    return on;
}

void kw_client_cmd_no_evict(struct kw_command_call *call) {
    call->session->no_evict = parse_switch(call, call->session->no_evict);
}

/* Backend connections switch to this mode as needed: see kw_link_set_no_touch(). */
void kw_client_cmd_no_touch(struct kw_command_call *call) {
    call->session->pipeline.no_touch = parse_switch(call, call->session->pipeline.no_touch);
}

/* Like Valkey, ignores unknown capabilities. */
void kw_client_cmd_capa(struct kw_command_call *call) {
    for (size_t i = 2; i < call->argc; i++) call->session->capa_redirect |= kw_arg_is(&call->argv[i], "redirect");
    kw_str_resp_simple(call->out, "OK");
}

void kw_client_cmd_reply(struct kw_command_call *call) {
    struct kw_session *session = call->session;
    if (kw_arg_is(&call->argv[2], "on")) {
        session->pipeline.reply_off = session->pipeline.reply_skip = false;
        kw_str_resp_simple(call->out, "OK");
    } else if (kw_arg_is(&call->argv[2], "off")) {
        session->pipeline.reply_off = true;
    } else if (kw_arg_is(&call->argv[2], "skip")) {
        session->reply_skip_next = !session->pipeline.reply_off;
    } else {
        kw_str_resp_error(call->out, "ERR syntax error");
    }
}

static const struct kw_server_profile *profile_of(const struct kw_topology *topology) {
    return topology ? &topology->profile : NULL;
}

void kw_client_cmd_info(struct kw_command_call *call) {
    struct kw_client_fields line;
    struct kw_str text = {0};
    kw_client_fields_init(&line, profile_of(call->session->worker->topology));
    kw_client_fields_print(&line, call->session, &text);
    kw_str_resp_verbatim(call->out, call->resp, text.data, text.len);
    kw_str_deinit(&text);
}

/* ---- Selecting the clients of this proxy. */

struct selection {
    struct kw_peer_task *task;      /* borrowed; collects the count and the lines */
    struct kw_client_filter filter; /* owned */
    struct kw_client_fields fields;
    struct kw_topology *topology; /* owned reference, because the fields borrow from its profile; may be NULL */
    atomic_uint steps;            /* calls of on_selected() to come: one for the visit, and one per killed subscriber */
};

static kw_thread_fn on_selected;

static void on_unsubscribed(struct kw_worker *worker KW_UNUSED, void *context) {
    struct selection *sel = context;
    kw_mailbox_call(&sel->task->home->mailbox, on_selected, sel);
}

static void select_clients(struct kw_worker *worker, void *context) {
    struct selection *sel = context;
    struct kw_peer_task *task = sel->task;
    struct kw_session *next;
    for (struct kw_session *session = worker->sessions; session; session = next) {
        next = session->next;
        if (!kw_client_filter_match(&sel->filter, session, task->caller_id)) continue;
        task->count++;
        if (!task->command->changes) {
            kw_client_fields_print(&sel->fields, session, &task->text);
        } else if (session->pipeline.id == task->caller_id) {
            kw_session_close_after_reply(session);
        } else if (session->subscribed) {
            sel->steps++; /* the caller's next PUBLISH must not count it */
            kw_pubsub_close(session, on_unsubscribed, sel);
        } else {
            kw_session_close(session);
        }
    }
}

static struct selection *selection_new(struct kw_peer_task *task) {
    struct kw_topology *topology = task->home->topology;
    struct selection *sel = kw_calloc(1, sizeof(*sel));
    sel->task = task;
    sel->steps = 1;
    sel->filter.users = task->home->users;
    sel->topology = topology ? kw_topology_ref(topology) : NULL;
    return sel;
}

static void selection_free(struct selection *sel) {
    kw_client_filter_deinit(&sel->filter);
    kw_topology_unref(sel->topology);
    kw_free(sel);
}

static void on_selected(struct kw_worker *home, void *context) {
    struct selection *sel = context;
    struct kw_peer_task *task = sel->task;
    KW_ASSERT(home == task->home && sel->steps > 0);
    if (--sel->steps > 0) return;
    selection_free(sel);
    kw_peer_task_done(home, task);
}

/* Starts visiting the workers, unless parsing has written an error. */
static bool run_selection(struct selection *sel, const struct kw_str *error) {
    struct kw_peer_task *task = sel->task;
    const struct kw_client_condition *ids = &sel->filter.is[KW_BY_ID];
    if (error->len) {
        selection_free(sel);
        return false;
    }
    task->ids = ids->ids;
    task->id_count = ids->id_count;
    if (ids->id_count == 1) task->is_single = true;
    sel->filter.is[KW_BY_ID].ids = NULL; /* matching uses the sorted copy */
    kw_server_walk(task->home->server, &task->home->mailbox, select_clients, on_selected, sel);
    return true;
}

/* ---- CLIENT LIST and KEYWAY CLIENTS. */

struct client_line {
    uint64_t id;
    struct kw_arg text; /* borrowed; without the newline */
};

static int compare_by_id(const void *a, const void *b) {
    const struct client_line *x = a, *y = b;
    return (x->id > y->id) - (x->id < y->id);
}

static void append_line(struct kw_str *out, const struct client_line *line) {
    if (!line) return;
    kw_str_append(out, line->text.data, line->text.len);
    kw_str_append(out, "\n", 1);
}

/* Lists clients by ID, or in argument order if IDs were given. */
static void reply_list(const struct kw_peer_task *task, int resp, struct kw_str *out) {
    static const char id_field[] = "id=";
    struct client_line *lines = kw_calloc(task->count + 1, sizeof(*lines));
    struct kw_str text = {0};
    size_t count = 0;
    for (struct kw_arg rest = {task->text.data, task->text.len}; rest.len && count < task->count;) {
        struct kw_arg line = kw_arg_cut(&rest, '\n');
        if (!kw_starts_with(line.data, line.len, id_field)) continue;
        lines[count++] = (struct client_line){kw_arg_digits(line.data + strlen(id_field), line.data + line.len), line};
    }
    qsort(lines, count, sizeof(*lines), compare_by_id);
    for (size_t i = 0; !task->id_count && i < count; i++) {
        /* Both processes of a hot restart can report the same client. */
        if (i == 0 || lines[i].id != lines[i - 1].id) append_line(&text, &lines[i]);
    }
    for (size_t i = 0; i < task->id_count; i++) {
        struct client_line key = {.id = task->ids[i]};
        append_line(&text, bsearch(&key, lines, count, sizeof(key), compare_by_id));
    }
    kw_str_resp_verbatim(out, resp, text.data, text.len);
    kw_str_deinit(&text);
    kw_free(lines);
}

static bool start_list(struct kw_peer_task *task, struct kw_str *error) {
    KW_ASSERT(task->args.argc >= 2);
    struct selection *sel = selection_new(task);
    kw_client_fields_init(&sel->fields, profile_of(sel->topology));
    kw_client_filter_parse_list(&sel->filter, kw_topology_generation(sel->topology), task->args.argv + 2,
                                task->args.argc - 2, error);
    return run_selection(sel, error);
}

static const struct kw_peer_command list_command = {.start = start_list, .reply = reply_list};

void kw_client_cmd_list(struct kw_command_call *call) {
    kw_peer_task_run(call, &list_command);
}

/* Accepts every filter, whatever the servers support. */
static bool start_keyway_list(struct kw_peer_task *task, struct kw_str *error) {
    struct selection *sel = selection_new(task);
    kw_client_fields_init_keyway(&sel->fields);
    kw_client_filter_parse_list(&sel->filter, KW_VALKEY_9_0, task->args.argv + 2, task->args.argc - 2, error);
    return run_selection(sel, error);
}

void kw_client_cmd_keyway_clients(struct kw_command_call *call) {
    static const struct kw_peer_command command = {start_keyway_list, reply_list, .is_local = true};
    kw_peer_task_run(call, &command);
}

/* ---- CLIENT KILL. */

/* Returns true for CLIENT KILL addr. */
static bool is_legacy_kill(const struct kw_peer_task *task) {
    return task->args.argc == 3;
}

static bool start_kill(struct kw_peer_task *task, struct kw_str *error) {
    KW_ASSERT(task->args.argc >= 3);
    struct selection *sel = selection_new(task);
    if (is_legacy_kill(task)) {
        task->is_single = true;
        kw_client_filter_addr(&sel->filter, &task->args.argv[2]);
    } else {
        sel->filter.skip_me = true;
        kw_client_filter_parse_kill(&sel->filter, kw_topology_generation(sel->topology), task->args.argv + 2,
                                    task->args.argc - 2, error);
    }
    return run_selection(sel, error);
}

static void reply_kill(const struct kw_peer_task *task, int resp KW_UNUSED, struct kw_str *out) {
    if (!is_legacy_kill(task)) {
        kw_str_resp_int(out, (long long)task->count);
    } else if (task->count) {
        kw_str_resp_simple(out, "OK");
    } else {
        kw_str_resp_error(out, "ERR No such client");
    }
}

static const struct kw_peer_command kill_command = {start_kill, reply_kill, .changes = true};

void kw_client_cmd_kill(struct kw_command_call *call) {
    kw_peer_task_run(call, &kill_command);
}

/* ---- Commands from other proxies. */

void kw_client_cmd_answer_peer(struct kw_server *server, uint64_t question_id, struct kw_arg question) {
    static const struct {
        const char *name;
        size_t min_argc;
        const struct kw_peer_command *command;
    } commands[] = {
        {"list", 2, &list_command},
        {"kill", 3, &kill_command},
        {"unblock", 3, &kw_client_unblock_command},
        {"pause", 3, &kw_client_pause_command},
        {"unpause", 2, &kw_client_unpause_command},
        {"invalidate", 4, &kw_tracking_invalidate_command},
    };
    struct kw_resp_reader reader = kw_resp_reader_over(question.data, question.len);
    struct kw_args args = {0};
    for (size_t argc = kw_resp_take_array(&reader); argc > 0 && !reader.failed; argc--) {
        struct kw_arg arg = kw_resp_take_string(&reader);
        kw_args_add(&args, &arg, 1);
    }
    for (size_t i = 0; i < KW_ARRAY_LEN(commands) && !reader.failed; i++) {
        if (args.argc >= commands[i].min_argc && kw_arg_is(&args.argv[1], commands[i].name))
            kw_peer_task_answer(server, question_id, &args, commands[i].command);
    }
    kw_args_deinit(&args);
}
