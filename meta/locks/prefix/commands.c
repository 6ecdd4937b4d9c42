/*
 * KEYWAY RECIPE: runs one command of a lock library for a proxy. meta/locks/prefix/state/emulation.h has the semantics.
 *
 * As with LOCK (meta/locks/commands.c), a command that changes state is submitted as a record. One that does not, such
 * as polling a held lock, is served as a linearizable read.
 *
 * A proxy retries a request under the same ID until it gets a reply. If its client has disconnected, locks acquired for
 * it are released. Messages that a script publishes are forwarded to the Redis nodes from here.
 *
 * Every trial run and submission goes through the scheduler (scheduler.h).
 */
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "base/error.h"
#include "base/resp/resp.h"
#include "meta/api/args.h"
#include "meta/api/call.h"
#include "meta/api/reply.h"
#include "meta/failover/failover.h"
#include "meta/locks/prefix/scheduler.h"
#include "meta/locks/prefix/state/emulation.h"

struct emulation {
    struct kw_scheduler scheduler;
    uint64_t base_ms, since_ms; /* the state's clock and this node's at the same moment; since_ms is 0 if unknown */
};

static struct emulation *state_of(const struct kw_api *api) {
    return kw_api_feature_state(api, &kw_lock_emulation_feature);
}

/* A request in flight. */
struct emulation_call {
    struct kw_str value; /* the record's value */
    unsigned char id[KW_REQUEST_ID_SIZE];
    bool has_id;
    bool pipelined; /* earlier requests are pending, so a trial run could miss their writes */
    struct kw_job job;
};

/* Scratch space for one call at a time. Too large for the stack. */
static struct kw_emulation_request request;

static void emulation_call_free(void *data) {
    struct emulation_call *call = data;
    kw_str_deinit(&call->value);
    kw_free(call);
}

static void finish(struct kw_api_pending *pending) {
    struct emulation_call *call = pending->data;
    kw_scheduler_finish(&call->job);
    kw_api_pending_done(pending);
}

/* ---- time ---- */

/* Returns the replicated clock, extrapolated by the time that has passed on this leader. */
static uint64_t now_ms(struct kw_api *api) {
    struct emulation *emulation = state_of(api);
    uint64_t state_ms = kw_emulation_clock(kw_api_state(api)), now = kw_clock_ms();
    if (state_ms == 0) return kw_clock_wall_us() / 1000;
    if (emulation->since_ms == 0 || emulation->base_ms + (now - emulation->since_ms) < state_ms) {
        emulation->since_ms = now;
        emulation->base_ms = state_ms;
    }
    return emulation->base_ms + (now - emulation->since_ms);
}

static void on_role(struct kw_api *api) {
    state_of(api)->since_ms = 0;
}

static void submit_internal(struct kw_api *api, enum kw_emulation_op op, const unsigned char *id) {
    struct kw_str value = {0};
    request = (struct kw_emulation_request){.op = op, .now_ms = now_ms(api)};
    if (id) memcpy(request.id, id, sizeof(request.id));
    kw_emulation_request_write(&value, &request);
    struct kw_meta_record record = {.type = KW_META_RECORD_EMULATION, .value = value.data, .value_len = value.len};
    kw_raft_node_requests_submit(api->raft_node, &record, NULL, NULL);
    kw_str_deinit(&value);
}

/* Advances the replicated clock, so that keys expire. */
static void on_tick(struct kw_api *api) {
    if (kw_raft_node_role(api->raft_node) != KW_ROLE_LEADER || !kw_emulation_needs_time(kw_api_state(api))) return;
    submit_internal(api, KW_EMULATION_TICK, NULL);
}

/* ---- replies ---- */

static void publish(struct kw_api *api, const struct kw_emulation_reply *stored) {
    if (stored->message_count == 0) return;
    struct kw_resp_cursor messages = {stored->messages.data, stored->messages.data + stored->messages.len};
    struct kw_resp_item channel, text;
    while (kw_resp_next(&messages, &channel) && kw_resp_next(&messages, &text)) {
        kw_failover_node_publish(api->failover, &channel.at, &text.at);
    }
}

/* Appends a stored RESP2 reply. Only nil needs converting for RESP3. */
static void append_reply(struct kw_str *out, const struct kw_arg *reply, int resp) {
    for (const char *at = reply->data, *end = at + reply->len; at < end;) {
        const char *newline = memchr(at, '\n', (size_t)(end - at));
        if (!newline) return; /* only a damaged snapshot has an incomplete reply */
        const char *next = newline + 1;
        bool nil = at[0] == '$' && at[1] == '-';
        if (at[0] == '$' && !nil) next += MIN((size_t)kw_arg_digits(at + 1, end) + 2, (size_t)(end - next));
        if (nil && resp >= 3)
            kw_str_append_text(out, "_\r\n");
        else
            kw_str_append(out, at, (size_t)(next - at));
        at = next;
    }
}

static void submit(struct kw_api_pending *pending);

static void on_submitted(void *ctx, int code, const struct kw_meta_record_result *result) {
    struct kw_api_pending *pending = ctx;
    struct emulation_call *call = pending->data;
    struct kw_emulation_reply stored;
    struct kw_api *api = pending->api;
    if (!code && result->code == KW_ELIMIT) { /* its log entry reached the work limit first */
        submit(pending);
        return;
    }
    if (!code) kw_scheduler_charge(&call->job, result->work);
    if (code) {
        kw_api_reply_lock_error(api, &pending->reply, code);
    } else if (result->code) {
        kw_api_reply_result_error(&pending->reply, result);
    } else if (!api->raft_node || !kw_emulation_reply(kw_api_state(api), result->version, &stored)) {
        kw_str_resp_error(&pending->reply, "INDOUBT the command was applied, but its reply is no longer stored");
    } else {
        publish(api, &stored);
        append_reply(&pending->reply, &stored.reply, pending->resp);
        bool canceled = pending->client_left && call->has_id;
        if (canceled && stored.revocable) submit_internal(api, KW_EMULATION_ROLLBACK, call->id);
    }
    finish(pending);
}

/* ---- submission ---- */

static void submit(struct kw_api_pending *pending) {
    struct emulation_call *call = pending->data;
    struct kw_meta_record record = {
        .type = KW_META_RECORD_EMULATION, .value = call->value.data, .value_len = call->value.len};
    if (call->has_id) memcpy(record.request_id, call->id, sizeof(record.request_id));
    kw_api_call_submit_for(pending, &record, on_submitted);
}

/* Returns true, with the reply in `out`, if a trial run changes nothing. A repeated request needs its first reply. */
static bool is_noop(struct kw_api *api, struct emulation_call *call, struct kw_str *out) {
    uint64_t work;
    if (!api->raft_node || kw_raft_node_role(api->raft_node) != KW_ROLE_LEADER) return false;
    const struct kw_meta_state *state = kw_api_state(api);
    if (call->has_id && kw_meta_state_has_request(state, call->id)) return false;
    bool ok = kw_emulation_request_read(&request, call->value.data, call->value.len);
    KW_ASSERT(ok);
    request.now_ms = now_ms(api);
    bool idle = kw_emulation_dry_run(state, &request, out, &work);
    kw_scheduler_charge(&call->job, work);
    return idle;
}

/* Repeats the trial run on a state that is known to be current. */
static void run_confirmed(void *ctx) {
    struct kw_api_pending *pending = ctx;
    struct kw_str reply = {0};
    if (kw_api_pending_is_abandoned(pending)) {
        finish(pending);
    } else if (is_noop(pending->api, pending->data, &reply)) {
        append_reply(&pending->reply, &(struct kw_arg){reply.data, reply.len}, pending->resp);
        finish(pending);
    } else {
        submit(pending);
    }
    kw_str_deinit(&reply);
}

static void on_confirmed(void *ctx, int code, const struct kw_meta_record_result *result KW_UNUSED) {
    struct kw_api_pending *pending = ctx;
    struct emulation_call *call = pending->data;
    if (code) {
        kw_api_reply_lock_error(pending->api, &pending->reply, code == KW_ECLOSED ? KW_ENOTLEADER : code);
        finish(pending);
        return;
    }
    call->job.run = run_confirmed;
    kw_scheduler_resume(&call->job);
}

static void run_first(void *ctx) {
    struct kw_api_pending *pending = ctx;
    struct emulation_call *call = pending->data;
    struct kw_str reply = {0};
    bool idle = !call->pipelined && is_noop(pending->api, call, &reply);
    kw_str_deinit(&reply);
    if (!idle) {
        submit(pending);
        return;
    }
    int err = kw_raft_node_requests_read(pending->api->raft_node, on_confirmed, pending);
    if (err) on_confirmed(pending, err, NULL);
}

/* Removes USER and its value from the arguments. Returns the name, which is never empty. */
static struct kw_arg strip_user(struct kw_api_call *call) {
    struct kw_arg user = {"default", 7};
    if (call->arg_count < 4 || !kw_arg_is(&call->args[0], "user")) return user;
    if (call->args[1].len > 0) user = call->args[1];
    if (user.len > KW_EMULATION_USER_MAX) user.len = KW_EMULATION_USER_MAX;
    call->args += 2;
    call->arg_count -= 2;
    return user;
}

/* Parses the arguments into `request` and encodes it to `value`. Returns false after writing an error. */
static bool read_request(struct kw_api_call *call, const struct kw_arg *user, struct kw_str *value) {
    uint64_t db;
    if (!kw_api_args_u64(&call->args[0], &db) || db >= KW_EMULATION_DATABASES)
        return KW_API_REJECT(call->out, "ERR DB index is out of range");
    request = (struct kw_emulation_request){.op = KW_EMULATION_RUN, .now_ms = now_ms(call->api), .db = (unsigned)db};
    request.user = *user;
    request.quota =
        (struct kw_emulation_usage){KW_PREFIX_QUOTA, (uint64_t)call->api->options.settings->prefix_user_quota};
    size_t count = call->arg_count - 1;
    if (count <= KW_EMULATION_ARGS_MAX) {
        memcpy(request.argv, call->args + 1, count * sizeof(*request.argv));
        request.argc = (unsigned)count;
        kw_emulation_request_write(value, &request);
        if (value->len <= KW_EMULATION_BYTES_MAX) return true;
    }
    return KW_API_REJECT(call->out, "ERR a command on the lock prefix is limited to %d arguments and %d bytes",
                         KW_EMULATION_ARGS_MAX, KW_EMULATION_BYTES_MAX);
}

/* KEYWAY RECIPE [USER name] database command [arg ...] */
static void handle_emulated_command(struct kw_api_call *call) {
    struct kw_str value = {0};
    const struct kw_arg user = strip_user(call);
    if (!read_request(call, &user, &value)) {
        kw_str_deinit(&value);
        return;
    }
    struct emulation_call *data = kw_calloc(1, sizeof(*data));
    data->value = value;
    data->has_id = call->has_id;
    memcpy(data->id, call->request_id, sizeof(data->id));
    data->pipelined = call->session->head != NULL;
    struct kw_api_pending *pending = kw_api_call_defer_with(call, data, emulation_call_free);
    data->job = (struct kw_job){.run = run_first, .ctx = pending, .bytes = value.len};
    if (kw_scheduler_add(&state_of(call->api)->scheduler, &data->job, &user)) return;
    kw_str_resp_error(&pending->reply, "BUSY too many commands of this user are waiting on the lock prefix. No changes "
                                       "were made. Try again later");
    finish(pending);
}

static void on_open(struct kw_api *api) {
    kw_scheduler_init(&state_of(api)->scheduler, api->loop);
}

static void on_stop(struct kw_api *api) {
    kw_scheduler_drain(&state_of(api)->scheduler);
}

static void on_close(struct kw_api *api) {
    kw_api_close_handle(api, (uv_handle_t *)&state_of(api)->scheduler.idle);
}

static void on_free(struct kw_api *api) {
    kw_scheduler_deinit(&state_of(api)->scheduler);
}

/* clang-format off */
static const struct kw_api_command commands[] = {
    {"keyway|recipe", -4, KW_API_WRITE, 0, handle_emulated_command, 0, "[USER <name>] <database> <command>", "Run a lock library's command on keys under the lock prefix. Used by proxies."},
};
/* clang-format on */
const struct kw_api_feature kw_lock_emulation_feature = {commands,
                                                         KW_ARRAY_LEN(commands),
                                                         sizeof(struct emulation),
                                                         {[KW_API_ON_OPEN] = on_open,
                                                          [KW_API_ON_ROLE] = on_role,
                                                          [KW_API_ON_TICK] = on_tick,
                                                          [KW_API_ON_STOP] = on_stop,
                                                          [KW_API_ON_CLOSE] = on_close,
                                                          [KW_API_ON_FREE] = on_free}};
