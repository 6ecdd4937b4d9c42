/*
 * Runs the compiled lease on the simulated nodes. Each node loads a private copy of a shared object (module/entry.c),
 * so a restart is a reload, and only the lease file survives it. This file implements the functions that those copies
 * call: the module API, the clock and the file. server.c implements the commands.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <unistd.h>

#include "base/alloc.h"
#include "base/clock.h"
#include "module/lease/lease_file.h"
#include "module/lib/assert.h"
#include "sim_events.h"

enum { FILE_SIZE = 4096, DICTS = 2, STRINGS = 8, STRING_SIZE = 128 };

struct file {
    bool exists;
    size_t size;
    char bytes[FILE_SIZE];
};

/* The lease's dictionaries are indexed by node ID. */
struct rm_dict {
    void *values[NODES_MAX];
};

struct rm_context {
    struct kw_str *reply;
};

struct rm_reply {
    struct kw_str text;
};

struct rm_info_context {
    struct kw_str *text;
};

static struct host {
    void *handle;
    struct sim_module module;
    rm_message_fn *on_message;
    rm_timer_fn *on_timer;
    struct rm_dict dicts[DICTS];
    unsigned dict_count;
    bool was_fenced, write_has_failed;
    struct file file, synced_file; /* a power failure leaves the second */
    uint64_t boot_id;
} hosts[NODES_MAX];

static int current = NONE; /* the node whose module is running */
static rm_context detached_context;

/* Returns the node that was running. A node calls into another one to synchronize with it. */
static int enter(int nth) {
    int previous = current;
    current = nth;
    return previous;
}

/* ---- The operating system */

static uint64_t clock_ms(void) {
    return node_clock_ms(current);
}

static int file_open(int flags) {
    struct file *file = &hosts[current].file;
    errno = ENOENT;
    file->exists |= (flags & O_CREAT) != 0;
    return file->exists ? 0 : -1;
}

static ssize_t file_read(void *bytes, size_t size) {
    const struct file *file = &hosts[current].file;
    if (size > file->size) size = file->size;
    memcpy(bytes, file->bytes, size);
    return (ssize_t)size;
}

static ssize_t file_write(const void *bytes, size_t size) {
    struct file *file = &hosts[current].file;
    KW_ASSERT(size <= sizeof(file->bytes));
    errno = ENOSPC;
    hosts[current].write_has_failed = sim.nodes[current].disk_is_full;
    if (hosts[current].write_has_failed) return -1;
    memcpy(file->bytes, bytes, size);
    file->size = size;
    return (ssize_t)size;
}

static int file_sync(void) {
    hosts[current].synced_file = hosts[current].file;
    return 0;
}

static int file_unlink(void) {
    hosts[current].file.exists = hosts[current].synced_file.exists = false;
    return 0;
}

static FILE *open_boot_id(void) {
    return fmemopen(&hosts[current].boot_id, sizeof(hosts[current].boot_id), "r");
}

/* ---- The module API: the server's state */

static int api_GetContextFlags(rm_context *context KW_UNUSED) {
    const struct node *node = &sim.nodes[current];
    int flags = RM_IS_CLUSTER | RM_HAS_AOF;
    if (!node->primary) flags |= RM_IS_REPLICA;
    if (node->loading) flags |= RM_IS_LOADING;
    if (node->script != NO_SCRIPT) flags |= RM_IN_SCRIPT;
    return flags;
}

static int api_AvoidReplicaTraffic(void) {
    return node_is_paused(current);
}

static uint64_t api_MonotonicMicroseconds(void) {
    return clock_ms() * 1000;
}

static int api_GetServerVersion(void) {
    return sim.is_recent_server ? 0x080800 : 0x07000f;
}

static rm_info *api_GetServerInfo(rm_context *context KW_UNUSED, const char *section KW_UNUSED) {
    return (rm_info *)(void *)&hosts[current];
}

static const char *api_ServerInfoGetFieldC(rm_info *info KW_UNUSED, const char *field) {
    return server_info_field(current, field);
}

static void api_FreeServerInfo(rm_context *context KW_UNUSED, rm_info *info KW_UNUSED) {
}

static void api_GetRandomBytes(unsigned char *bytes, size_t size) {
    for (size_t i = 0; i < size; i++) bytes[i] = (unsigned char)sim_pick(256);
}

/* The simulated server fails no command without a reason, so a step that the module cannot take is a bug. */
KW_PRINTF(3, 4)
static void api_Log(rm_context *context KW_UNUSED, const char *level KW_UNUSED, const char *format, ...) {
    if (sim.verbose) {
        char line[512];
        va_list args;
        va_start(args, format);
        vsnprintf(line, sizeof(line), format, args);
        va_end(args);
        sim_trace("  node %d logs: %s", current, line);
    }
    if (strcmp(format, KW_ASSERTION_FAILED) == 0) sim_fail("an assertion of the module has failed");
    if (hosts[current].write_has_failed) return;
    if (strstr(format, "Cannot ") || strstr(format, "A safety step")) sim_fail("a step of the module has failed");
}

/* ---- The module API: the cluster and the event loop */

static const char *api_GetMyClusterID(void) {
    return sim.nodes[current].id;
}

static size_t api_GetClusterSize(void) {
    return sim.nodes_count;
}

static int api_GetClusterNodeInfo(rm_context *context KW_UNUSED, const char *id, char *address KW_UNUSED, char *primary,
                                  int *port KW_UNUSED, int *flags) {
    int master = sim.nodes[current].table.masters[node_index(id)];
    *flags = master == NONE ? 0 : RM_NODE_REPLICA;
    if (master != NONE) memcpy(primary, sim.nodes[master].id, RM_NODE_ID_LEN);
    return RM_OK;
}

static int api_SendClusterMessage(rm_context *context KW_UNUSED, const char *id, uint8_t type, const char *payload,
                                  uint32_t length) {
    for (int to = 0; to < (int)sim.nodes_count && !id; to++)
        bus_send_module_message(current, to, type, payload, length);
    if (id && id[0]) bus_send_module_message(current, node_index(id), type, payload, length);
    return RM_OK;
}

static void api_RegisterClusterMessageReceiver(rm_context *context KW_UNUSED, uint8_t type KW_UNUSED,
                                               rm_message_fn *receive) {
    hosts[current].on_message = receive;
}

/* A busy server runs no timers. */
static void on_timer(int nth, int a KW_UNUSED, uint64_t b KW_UNUSED) {
    if (node_is_busy(nth)) {
        sim_post(NODE(nth), 20, on_timer, nth, 0, 0);
        return;
    }
    rm_timer_fn *run = hosts[nth].on_timer;
    hosts[nth].on_timer = NULL;
    host_wake(nth);
    int previous = enter(nth);
    run(&detached_context, NULL);
    current = previous;
    host_sleep(nth);
}

static uint64_t api_CreateTimer(rm_context *context KW_UNUSED, long long ms, rm_timer_fn *run, void *data) {
    KW_ASSERT(!hosts[current].on_timer && !data);
    hosts[current].on_timer = run;
    sim_post(NODE(current), (uint64_t)ms + sim_pick(2), on_timer, current, 0, 0);
    return 1;
}

static void on_one_shot(int nth, int a KW_UNUSED, uint64_t function) {
    host_wake(nth);
    int previous = enter(nth);
    ((void (*)(void *))(uintptr_t)function)(NULL);
    current = previous;
    host_sleep(nth);
}

static int api_EventLoopAddOneShot(void (*run)(void *), void *data) {
    KW_ASSERT(!data);
    sim_post(NODE(current), sim_pick(2), on_one_shot, current, 0, (uintptr_t)run);
    return RM_OK;
}

/* ---- The module API: commands and replies */

static const char *api_StringPtrLen(const rm_string *string, size_t *length) {
    *length = string->length;
    return string->bytes;
}

/* The lease creates strings only to rewrite a command, so each is needed only briefly. */
static rm_string *api_CreateString(rm_context *context KW_UNUSED, const char *bytes, size_t length) {
    static char buffers[STRINGS][STRING_SIZE];
    static rm_string string;
    static unsigned count;
    char *copy = buffers[count++ % STRINGS];
    KW_ASSERT(length < STRING_SIZE);
    *(char *)mempcpy(copy, bytes, length) = '\0';
    string = (rm_string){copy, length};
    return &string;
}

static int api_CommandFilterArgsCount(rm_command *command) {
    return command->argc;
}

static rm_string *api_CommandFilterArgGet(rm_command *command, int position) {
    KW_ASSERT(position < command->argc);
    return &command->argv[position];
}

static int api_CommandFilterArgReplace(rm_command *command, int position, rm_string *string) {
    command->argv[position] = *string;
    return RM_OK;
}

static rm_reply *api_Call(rm_context *context KW_UNUSED, const char *name, const char *format, ...) {
    char buffers[ARGUMENTS_MAX][STRING_SIZE];
    const char *argv[ARGUMENTS_MAX] = {name};
    int argc = 1;
    va_list args;
    va_start(args, format);
    for (; *format; format++, argc++) {
        argv[argc] = *format == 'l' ? NULL : va_arg(args, const char *);
        if (*format == 'l') snprintf(buffers[argc], STRING_SIZE, "%lld", va_arg(args, long long));
        if (*format == 'b') snprintf(buffers[argc], STRING_SIZE, "%.*s", (int)va_arg(args, size_t), argv[argc]);
        if (*format != 'c') argv[argc] = buffers[argc];
    }
    va_end(args);
    rm_reply *reply = kw_calloc(1, sizeof(*reply));
    server_call(current, argc, argv, &reply->text);
    return reply;
}

static const char *api_CallReplyProto(rm_reply *reply, size_t *length) {
    *length = reply->text.len;
    return reply->text.data;
}

static void api_FreeCallReply(rm_reply *reply) {
    kw_str_deinit(&reply->text);
    kw_free(reply);
}

static int api_ReplyWithError(rm_context *context, const char *text) {
    kw_str_printf(context->reply, "-%s\r\n", text);
    return RM_OK;
}

static int api_ReplyWithSimpleString(rm_context *context, const char *text) {
    kw_str_resp_simple(context->reply, text);
    return RM_OK;
}

static int api_ReplyWithLongLong(rm_context *context, long long number) {
    kw_str_resp_int(context->reply, number);
    return RM_OK;
}

static int api_InfoAddFieldCString(rm_info_context *info, const char *name, const char *value) {
    server_print_field(info->text, "keyway_", name, value);
    return RM_OK;
}

static int api_InfoAddFieldLongLong(rm_info_context *info, const char *name, long long value) {
    return api_InfoAddFieldCString(info, name, server_decimal(value));
}

/* ---- The module API: dictionaries */

static rm_dict *api_CreateDict(rm_context *context KW_UNUSED) {
    KW_ASSERT(hosts[current].dict_count < DICTS);
    return memset(&hosts[current].dicts[hosts[current].dict_count++], 0, sizeof(rm_dict));
}

static void *api_DictGetC(rm_dict *dict, void *id, size_t length KW_UNUSED, int *is_missing KW_UNUSED) {
    return node_index(id) == NONE ? NULL : dict->values[node_index(id)];
}

static int api_DictSetC(rm_dict *dict, void *id, size_t length KW_UNUSED, void *value) {
    dict->values[node_index(id)] = value;
    return RM_OK;
}

static int api_DictDelC(rm_dict *dict, void *id, size_t length, void *previous KW_UNUSED) {
    return api_DictSetC(dict, id, length, NULL);
}

/* ---- Loading */

#define API(name) .name = api_##name

/* A call of any other function crashes the test. */
static const rm_api api = {
    API(GetContextFlags),
    API(AvoidReplicaTraffic),
    API(MonotonicMicroseconds),
    API(GetServerVersion),
    API(GetServerInfo),
    API(ServerInfoGetFieldC),
    API(FreeServerInfo),
    API(GetRandomBytes),
    API(Log),
    API(GetMyClusterID),
    API(GetClusterSize),
    API(GetClusterNodeInfo),
    API(SendClusterMessage),
    API(RegisterClusterMessageReceiver),
    API(CreateTimer),
    API(EventLoopAddOneShot),
    API(StringPtrLen),
    API(CreateString),
    API(CommandFilterArgsCount),
    API(CommandFilterArgGet),
    API(CommandFilterArgReplace),
    API(Call),
    API(CallReplyProto),
    API(FreeCallReply),
    API(ReplyWithError),
    API(ReplyWithSimpleString),
    API(ReplyWithLongLong),
    API(InfoAddFieldCString),
    API(InfoAddFieldLongLong),
    API(CreateDict),
    API(DictGetC),
    API(DictSetC),
    API(DictDelC),
    .Alloc = malloc,
    .Free = free,
};

/* Copies the shared object, which is next to this program, into memory. The loader maps one file only once. */
static int copy_shared_object(void) {
    char program[PATH_MAX] = "", path[2 * PATH_MAX];
    KW_ASSERT(readlink("/proc/self/exe", program, sizeof(program) - 1) > 0);
    snprintf(path, sizeof(path), "%.*s/simulated_lease.so", (int)(strrchr(program, '/') - program), program);
    int original = open(path, O_RDONLY | O_CLOEXEC), copy = memfd_create("simulated_lease.so", MFD_CLOEXEC);
    KW_ASSERT(original >= 0 && copy >= 0);
    for (ssize_t sent = 1; sent != 0;) {
        sent = sendfile(copy, original, NULL, INT_MAX);
        KW_ASSERT(sent >= 0);
    }
    close(original);
    return copy;
}

void host_boot(int nth, bool is_new) {
    struct host *host = &hosts[nth];
    if (is_new) host->synced_file.exists = false;
    if (is_new) host->synced_file.size = 0;
    host->file = host->synced_file;
    host->boot_id = ++sim.count;
    sim.nodes[nth].is_unproven = !is_new;
}

void host_load(int nth) {
    static const struct sim_system system = {clock_ms,  file_open,   file_read,   file_write,
                                             file_sync, file_unlink, open_boot_id};
    static char paths[NODES_MAX][64];
    struct host *host = &hosts[nth];
    /* A debugger would take /proc/self for its own process. */
    if (!paths[nth][0]) snprintf(paths[nth], sizeof(paths[nth]), "/proc/%d/fd/%d", getpid(), copy_shared_object());
    if (host->handle) KW_ASSERT(dlclose(host->handle) == 0);
    host->handle = dlopen(paths[nth], RTLD_LAZY | RTLD_LOCAL);
    if (!host->handle) fprintf(stderr, "%s\n", dlerror());
    KW_ASSERT(host->handle);
    host->on_timer = NULL;
    host->dict_count = 0;
    host->was_fenced = host->write_has_failed = false;
    sim_module_load_fn *load = (sim_module_load_fn *)dlsym(host->handle, "sim_module_load");
    int previous = enter(nth);
    host->module = load(&api, &system, &detached_context);
    current = previous;
    sim.nodes[nth].rule = host->module.rule;
}

/* ---- Calls into the module */

void host_fire(int nth, uint64_t event, uint64_t phase) {
    struct host *host = &hosts[nth];
    int previous = enter(nth);
    host->module.on_event(event, phase);
    current = previous;
    if (host->was_fenced == *host->module.is_fenced) return;
    host->was_fenced = *host->module.is_fenced;
    (host->was_fenced ? check_fence : check_exclusion)(nth);
}

void host_wake(int nth) {
    if (!node_is_busy(nth)) host_fire(nth, RM_EVENT_LOOP, RM_LOOP_AFTER_SLEEP);
}

void host_sleep(int nth) {
    if (!node_is_busy(nth)) host_fire(nth, RM_EVENT_LOOP, 0);
}

/* Stands for a keyspace event, or for a command of the replication stream, which the filter sees on a real server. */
void host_report_data_change(int nth) {
    hosts[nth].module.on_data_change();
}

void host_filter(int nth, rm_command *command) {
    int previous = enter(nth);
    hosts[nth].module.filter(command);
    current = previous;
}

void host_run_command(int nth, rm_command *command, struct kw_str *reply) {
    rm_string *argv[ARGUMENTS_MAX];
    for (int i = 0; i < command->argc; i++) argv[i] = &command->argv[i];
    int previous = enter(nth);
    hosts[nth].module.run_command(&(rm_context){reply}, argv, command->argc);
    current = previous;
}

void host_receive(int nth, int sender, uint8_t type, const unsigned char *payload, uint32_t length) {
    int previous = enter(nth);
    hosts[nth].on_message(&detached_context, sim.nodes[sender].id, type, payload, length);
    current = previous;
}

void host_print_info(int nth, struct kw_str *text) {
    int previous = enter(nth);
    hosts[nth].module.print_info(&(rm_info_context){text});
    current = previous;
}

long long host_recorded_offset(int nth) {
    struct kw_lease_record record;
    if (!hosts[nth].file.exists || hosts[nth].file.size != sizeof(record)) return INT64_MAX;
    memcpy(&record, hosts[nth].file.bytes, sizeof(record));
    return record.aof.is_outdated ? INT64_MAX : record.aof.offset;
}

bool host_lacks_lease(int nth) {
    enum kw_lease_rule_status status =
        kw_lease_rule_status_at(sim.nodes[nth].rule, KW_CLOCK_START_MS + node_clock_ms(nth));
    return status == KW_LEASE_RULE_EXPIRED || status == KW_LEASE_RULE_WAITING;
}
