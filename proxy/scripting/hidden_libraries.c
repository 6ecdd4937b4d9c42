/*
 * FUNCTION LIST, DUMP and STATS, which must not show the runners (lua/library/library.h). A shard has them only while
 * it needs them, and their calls have the proxy's secret. The clients' libraries are the same on all shards.
 */
#include <string.h>
#include <sys/param.h>

#include "base/alloc.h"
#include "base/resp/command.h"
#include "base/resp/resp.h"
#include "lua/client_scripts/function_runner.h"
#include "lua/library/library.h"
#include "lua/library/reserved.h"
#include "proxy/request/fan_out.h"
#include "proxy/request/reply/async.h"
#include "proxy/session/handler.h"

/* Replaces the contents of `out` with a part's reply, and returns a view of that. */
static struct kw_arg copy_reply(struct kw_request *part, struct kw_str *out) {
    char *bytes = kw_request_copy_reply(part);
    kw_str_set(out, bytes, part->reply.bytes);
    kw_free(bytes);
    return (struct kw_arg){out->data, out->len};
}

/* Returns a reader of a field's value in a map of RESP2 or RESP3. It has failed if there is no such field. */
static struct kw_resp_reader find_field(struct kw_arg map, const char *name) {
    size_t header = MIN(kw_resp_line_len(map.data, map.len) + strlen("\r\n"), map.len);
    struct kw_resp_reader reader = kw_resp_reader_over(map.data + header, map.len - header);
    while (!reader.failed && !kw_arg_equals(kw_resp_take_string(&reader), name)) (void)kw_resp_take_raw(&reader);
    return reader;
}

static bool names_runner(struct kw_arg map, const char *field) {
    struct kw_resp_reader value = find_field(map, field);
    return kw_library_is_runner(kw_resp_take_string(&value));
}

/* ---- FUNCTION LIST and DUMP */

static void filter_list(struct kw_arg reply, struct kw_str *out) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply.data, reply.len);
    struct kw_str visible = {0};
    size_t count = 0;
    for (size_t left = kw_resp_take_array(&reader); left > 0 && !reader.failed; left--) {
        struct kw_arg library = kw_resp_take_raw(&reader);
        if (names_runner(library, "library_name")) continue;
        kw_str_append(&visible, library.data, library.len);
        count++;
    }
    kw_str_resp_array(out, count);
    if (count > 0) kw_str_append(out, visible.data, visible.len);
    kw_str_deinit(&visible);
}

static void filter_dump(struct kw_arg reply, struct kw_str *out) {
    struct kw_resp_reader reader = kw_resp_reader_over(reply.data, reply.len);
    struct kw_str payload = {0};
    if (kw_library_reserved_omit_runners(kw_resp_take_string(&reader), &payload))
        kw_str_resp_bulk(out, payload.data, payload.len);
    else
        kw_str_resp_error(out,
                          "ERR Cannot read the node's reply to FUNCTION DUMP. Use FUNCTION LIST WITHCODE instead.");
    kw_str_deinit(&payload);
}

static bool merge_libraries(struct kw_worker *worker, struct kw_request *parent) {
    struct kw_str bytes = {0}, out = {0};
    struct kw_request *part = parent->group->parts[0];
    struct kw_arg reply = copy_reply(part, &bytes);
    if (part->reply_type == '*')
        filter_list(reply, &out);
    else if (part->reply_type == '$')
        filter_dump(reply, &out);
    else
        kw_str_append(&out, reply.data, reply.len);
    kw_request_reply_text(worker, parent, out.data, out.len);
    kw_str_deinit(&bytes);
    kw_str_deinit(&out);
    return true;
}

void kw_scripting_hidden_libraries_cmd_read(struct kw_command_call *call) {
    kw_handler_broadcast_same(call, &(struct kw_broadcast_options){.merge = merge_libraries, .to = KW_TO_ANY_SHARD});
}

/* ---- FUNCTION STATS: from the shard that runs a function. If none does, the counts come from FUNCTION LIST. */

struct stats {
    struct kw_async_steps steps;
    struct kw_str reply; /* owned; empty until the shards have replied */
};

static void stats_free(void *context) {
    struct stats *stats = context;
    kw_str_deinit(&stats->reply);
    kw_free(stats);
}

/* Returns the value of `running_script`, which is empty in an error. */
static struct kw_arg find_running(struct kw_arg reply) {
    struct kw_resp_reader value = find_field(reply, "running_script");
    return value.failed ? kw_arg_of("") : kw_resp_take_raw(&value);
}

static bool is_idle(struct kw_arg reply) {
    struct kw_arg running = find_running(reply);
    return kw_arg_equals(running, "$-1\r\n") || kw_arg_equals(running, "_\r\n");
}

/* `old` points into `text`. */
static void replace(struct kw_str *text, struct kw_arg old, struct kw_arg new) {
    struct kw_str changed = {0};
    size_t start = (size_t)(old.data - text->data), end = start + old.len;
    kw_str_append(&changed, text->data, start);
    kw_str_append(&changed, new.data, new.len);
    kw_str_append(&changed, text->data + end, text->len - end);
    kw_str_deinit(text);
    *text = changed;
}

/* Changes a count of the first engine that has it. */
static void set_count(struct kw_str *reply, const char *label, size_t count) {
    const char *found = memmem(reply->data, reply->len, label, strlen(label));
    if (!found) return;
    struct kw_str number = {0};
    kw_str_printf(&number, "%zu", count);
    const char *digits = found + strlen(label);
    replace(reply, (struct kw_arg){digits, strspn(digits, "0123456789")}, kw_arg_of(number.data));
    kw_str_deinit(&number);
}

static void count_visible(struct kw_str *reply, struct kw_arg list) {
    struct kw_resp_reader reader = kw_resp_reader_over(list.data, list.len);
    size_t libraries = 0, functions = 0;
    for (size_t left = kw_resp_take_array(&reader); left > 0 && !reader.failed; left--) {
        struct kw_arg library = kw_resp_take_raw(&reader);
        if (names_runner(library, "library_name")) continue;
        struct kw_resp_reader own = find_field(library, "functions");
        functions += kw_resp_take_array(&own);
        libraries++;
    }
    if (reader.failed) return; /* a function has started since, and the node is busy */
    set_count(reply, "libraries_count\r\n:", libraries);
    set_count(reply, "functions_count\r\n:", functions);
}

static void list_libraries(struct kw_worker *worker KW_UNUSED, struct kw_request *parent) {
    struct kw_broadcast_options options = {.to = KW_TO_ANY_SHARD, .plain = true, .admin = true, .tolerant = true};
    struct kw_str frame = {0};
    kw_resp_command(&frame, "FUNCTION LIST");
    kw_fan_out_broadcast_again(parent, frame.data, frame.len, &options);
    kw_str_deinit(&frame);
}

/* Appends a runner's `running_script` as the client has called it, or else a null. */
static void describe_call(struct kw_arg running, struct kw_str *out) {
    bool is_resp3 = running.data[0] == '%';
    struct kw_resp_reader command = find_field(running, "command"), duration = find_field(running, "duration_ms");
    size_t argc = kw_resp_take_array(&command);
    struct kw_arg *argv = kw_calloc(argc + 1, sizeof(*argv));
    for (size_t i = 0; i < argc; i++) argv[i] = kw_resp_take_string(&command);
    struct kw_arg function = kw_function_runner_parse(argv, argc).function;
    if (function.data) {
        argv[1] = function;
        kw_str_append_text(out, is_resp3 ? "%3\r\n" : "*6\r\n");
        kw_str_resp_text(out, "name");
        kw_str_resp_bulk(out, function.data, function.len);
        kw_str_resp_text(out, "command");
        kw_resp_command_argv(out, argv, argc - 1);
        kw_str_resp_text(out, "duration_ms");
        kw_str_resp_int(out, kw_resp_take_integer(&duration));
    } else {
        kw_str_append_text(out, is_resp3 ? "_\r\n" : "$-1\r\n");
    }
    kw_free(argv);
}

/* Returns true if a shard is busy, or has failed. It cannot list its libraries then. */
static bool choose_shard(struct kw_request_group *group, struct kw_str *reply) {
    for (uint32_t i = 0; i < group->part_count; i++) {
        struct kw_arg own = copy_reply(group->parts[i], reply);
        if (is_idle(own)) continue;
        struct kw_arg running = find_running(own);
        if (!names_runner(running, "name")) return true;
        struct kw_str call = {0};
        describe_call(running, &call);
        replace(reply, running, (struct kw_arg){call.data, call.len});
        kw_str_deinit(&call);
        return true;
    }
    return false;
}

static bool merge_stats(struct kw_worker *worker, struct kw_request *parent) {
    struct stats *stats = parent->group->context;
    if (stats->reply.len > 0) {
        struct kw_str list = {0};
        count_visible(&stats->reply, copy_reply(parent->group->parts[0], &list));
        kw_str_deinit(&list);
    } else if (!choose_shard(parent->group, &stats->reply)) {
        return kw_async_steps_continue(worker, parent);
    }
    kw_request_reply_text(worker, parent, stats->reply.data, stats->reply.len);
    return true;
}

/* A shard that is running a long function does not read from that function's connection, so this uses another one. */
void kw_scripting_hidden_libraries_cmd_stats(struct kw_command_call *call) {
    struct stats *stats = kw_malloc(sizeof(*stats));
    *stats = (struct stats){.steps.next = list_libraries};
    struct kw_broadcast_options options = {
        .merge = merge_stats, .admin = true, .has_steps = true, .context = stats, .free_context = stats_free};
    kw_handler_broadcast_same(call, &options);
}
