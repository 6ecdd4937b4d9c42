/*
 * Fuzzes the client API of a metadata node, with the input sent at once and in fragments. All output must be valid
 * RESP, and both runs must match unless the replies depend on timing. The API and state machine are real; Raft is a
 * single-node fake that commits immediately. The first byte selects authentication and role, and the second seeds the
 * fragment sizes.
 */
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/socket.h>
#include <unistd.h>
#include <uv.h>

#include "base/alloc.h"
#include "base/base.h"
#include "base/error.h"
#include "base/log.h"
#include "base/resp/reply_scanner.h"
#include "base/str.h"
#include "meta/api/api.h"
#include "meta/machine/machine.h"
#include "meta/server.h"
#include "meta/settings/settings.h"
#include "meta/state/entry.h"
#include "meta/state/state.h"
#include "raft/node.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { INPUT_MAX = 16 * 1024, LOOP_ITERATIONS = 4 };
enum { WITH_SECRET = 1, FOLLOWER = 2 };

/* ---- fake Raft node: pump() completes queued jobs in order */

struct job {
    struct job *next;
    struct kw_str entry; /* empty unless a record was submitted */
    kw_raft_node_done *done;
    void *ctx;
};

static struct {
    struct kw_meta_state *state;
    struct job *head, **tail;
    uint64_t index;
    bool leads;
    int accept_fd;
} fake;

static struct job *job_add(kw_raft_node_done *done, void *ctx) {
    struct job *job = kw_calloc(1, sizeof(*job));
    job->done = done;
    job->ctx = ctx;
    *fake.tail = job;
    fake.tail = &job->next;
    return job;
}

static void store_result(void *ctx, unsigned nth, const struct kw_meta_record_result *result) {
    (void)nth;
    *(struct kw_meta_record_result *)ctx = *result;
}

static void pump(struct kw_api *api) {
    while (fake.head) {
        struct job *job = fake.head;
        struct kw_meta_record_result result = {0};
        fake.head = job->next;
        if (!fake.head) fake.tail = &fake.head;
        if (job->entry.len) {
            int err =
                kw_meta_machine_apply(fake.state, ++fake.index, job->entry.data, job->entry.len, store_result, &result);
            KW_ASSERT(err == 0);
        }
        if (job->done) job->done(job->ctx, 0, job->entry.len ? &result : NULL);
        if (api && job->entry.len) kw_api_watch_on_applied(api);
        kw_str_deinit(&job->entry);
        kw_free(job);
    }
}

int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *r, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_requests_submit(struct kw_raft_node *r, const struct kw_meta_record *record,
                                        kw_raft_node_done *done, void *ctx) {
    (void)r;
    if (!fake.leads) return KW_ENOTLEADER;
    struct job *job = job_add(done, ctx);
    /* The number of no-ops depends on fragmentation, so they must not consume a log index. */
    if (record->type == KW_META_RECORD_NOP) return 0;
    kw_entry_begin(&job->entry, 0);
    kw_meta_record_encode(&job->entry, record);
    kw_entry_end(&job->entry, 1);
    return 0;
}

int __wrap_kw_raft_node_requests_read(struct kw_raft_node *raft_node, kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_requests_read(struct kw_raft_node *raft_node, kw_raft_node_done *done, void *ctx) {
    (void)raft_node;
    if (!fake.leads) return KW_ENOTLEADER;
    job_add(done, ctx);
    return 0;
}

int __wrap_kw_raft_node_members_add(struct kw_raft_node *r, const struct kw_raft_peer *peer, kw_raft_node_done *done,
                                    void *ctx);
int __wrap_kw_raft_node_members_add(struct kw_raft_node *r, const struct kw_raft_peer *peer, kw_raft_node_done *done,
                                    void *ctx) {
    (void)r;
    if (peer->id == 1) return KW_EINVALID;
    job_add(done, ctx);
    return 0;
}

int __wrap_kw_raft_node_members_remove(struct kw_raft_node *raft_node, uint64_t id, kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_members_remove(struct kw_raft_node *raft_node, uint64_t id, kw_raft_node_done *done,
                                       void *ctx) {
    (void)raft_node;
    (void)id;
    job_add(done, ctx);
    return 0;
}

int __wrap_kw_raft_node_members_transfer_leadership(struct kw_raft_node *raft_node, uint64_t id,
                                                    kw_raft_node_done *done, void *ctx);
int __wrap_kw_raft_node_members_transfer_leadership(struct kw_raft_node *raft_node, uint64_t id,
                                                    kw_raft_node_done *done, void *ctx) {
    (void)raft_node;
    (void)id;
    (void)done;
    (void)ctx;
    return KW_ELIMIT;
}

void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node);
void *__wrap_kw_raft_node_state(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return fake.state;
}

uint64_t __wrap_kw_raft_node_leader(const struct kw_raft_node *raft_node, struct kw_raft_address *out);
uint64_t __wrap_kw_raft_node_leader(const struct kw_raft_node *raft_node, struct kw_raft_address *out) {
    (void)raft_node;
    if (out) *out = (struct kw_raft_address){.host = "::1", .port = 7380, .raft_port = 17380};
    return fake.leads ? 1 : 2;
}

enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node);
enum kw_raft_node_role __wrap_kw_raft_node_role(const struct kw_raft_node *raft_node) {
    (void)raft_node;
    return fake.leads ? KW_ROLE_LEADER : KW_ROLE_FOLLOWER;
}

void __wrap_kw_raft_node_stats(struct kw_raft_node *raft_node, struct kw_raft_node_stats *out);
void __wrap_kw_raft_node_stats(struct kw_raft_node *raft_node, struct kw_raft_node_stats *out) {
    *out = (struct kw_raft_node_stats){.id = 1, .member_count = 2, .term = 7};
    out->leader_id = __wrap_kw_raft_node_leader(raft_node, &out->leader);
    out->role = __wrap_kw_raft_node_role(raft_node);
    out->members[0].peer = (struct kw_raft_peer){.id = 1, .address = out->leader};
    out->members[1].peer = (struct kw_raft_peer){.id = 2, .address = out->leader};
}

void __wrap_kw_raft_node_loop_stats_reset(struct kw_raft_node *raft_node);
void __wrap_kw_raft_node_loop_stats_reset(struct kw_raft_node *raft_node KW_UNUSED) {
}

/* The configuration hooks affect the server process, so stub them out. */
int __wrap_kw_meta_server_apply_log(void *server, char *why, size_t why_size);
int __wrap_kw_meta_server_apply_log(void *server KW_UNUSED, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    return 0;
}

int __wrap_kw_meta_server_apply_maxclients(void *server, char *why, size_t why_size);
int __wrap_kw_meta_server_apply_maxclients(void *server KW_UNUSED, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    return 0;
}

int __wrap_kw_meta_server_apply_auth(void *server, char *why, size_t why_size);
int __wrap_kw_meta_server_apply_auth(void *server KW_UNUSED, char *why KW_UNUSED, size_t why_size KW_UNUSED) {
    return 0;
}

/* ---- fake network: accept returns one end of a socket pair */

static uv_connection_cb on_connection;
static uv_stream_t *listener;

int __wrap_kw_bind_open(int fds[], const char *bind, unsigned port, int backlog, char *why, size_t why_size);
int __wrap_kw_bind_open(int fds[], const char *bind, unsigned port, int backlog, char *why, size_t why_size) {
    (void)bind;
    (void)port;
    (void)backlog;
    (void)why;
    (void)why_size;
    fds[0] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    return 1;
}

int __wrap_uv_listen(uv_stream_t *stream, int backlog, uv_connection_cb cb);
int __wrap_uv_listen(uv_stream_t *stream, int backlog, uv_connection_cb cb) {
    (void)backlog;
    listener = stream;
    on_connection = cb;
    return 0;
}

int __wrap_uv_accept(uv_stream_t *server, uv_stream_t *client);
int __wrap_uv_accept(uv_stream_t *server, uv_stream_t *client) {
    (void)server;
    return uv_tcp_open((uv_tcp_t *)client, fake.accept_fd);
}

/* ---- client session */

static void receive(int fd, struct kw_str *replies) {
    static char buffer[64 * 1024];
    for (;;) {
        ssize_t got = recv(fd, buffer, sizeof(buffer), MSG_DONTWAIT);
        if (got <= 0) return;
        kw_str_append(replies, buffer, (size_t)got);
    }
}

static void run_until_idle(uv_loop_t *loop, struct kw_api *api, int fd, struct kw_str *replies) {
    size_t before;
    do {
        before = replies->len;
        for (int i = 0; i < LOOP_ITERATIONS; i++) {
            uv_run(loop, UV_RUN_NOWAIT);
            pump(api);
        }
        uv_run(loop, UV_RUN_NOWAIT);
        receive(fd, replies);
    } while (replies->len > before);
}

static void on_api_closed(void *ctx) {
    *(bool *)ctx = true;
}

static void on_shutdown(void *ctx) {
    (void)ctx;
}

static void run_session(const uint8_t *bytes, size_t len, unsigned flags, size_t piece_max, uint32_t seed,
                        struct kw_str *replies) {
    struct kw_meta_settings settings;
    struct kw_config *cfg = kw_config_new(kw_meta_settings_rows, kw_meta_settings_row_count, &settings);
    struct kw_config_error err;
    static const char with_secret[] = "meta-secret longenough\n";
    if (flags & WITH_SECRET) kw_config_file_load_text(cfg, "fuzz", with_secret, sizeof(with_secret) - 1, &err);
    uv_loop_t loop;
    int fds[2];
    char why[256];
    struct kw_api *api;
    bool closed = false;
    fake.state = kw_meta_state_new();
    fake.head = NULL;
    fake.tail = &fake.head;
    fake.index = 0;
    fake.leads = !(flags & FOLLOWER);
    KW_ASSERT(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, fds) == 0);
    fake.accept_fd = fds[1];
    uv_loop_init(&loop);
    struct kw_api_options options = {
        .cfg = cfg, .settings = &settings, .features = kw_meta_features, .on_shutdown = on_shutdown};
    KW_ASSERT(kw_api_open(&api, &loop, &options, why, sizeof(why)) == 0);
    kw_api_start(api, (struct kw_raft_node *)&fake, NULL, NULL, NULL, NULL); /* never dereferenced */
    on_connection(listener, 0);
    for (size_t at = 0; at < len;) {
        seed = seed * 1664525 + 1013904223;
        size_t piece = piece_max == SIZE_MAX ? len : 1 + (seed >> 8) % piece_max;
        if (piece > len - at) piece = len - at;
        ssize_t sent = send(fds[0], bytes + at, piece, MSG_NOSIGNAL);
        if (sent <= 0) break; /* connection closed */
        at += (size_t)sent;
        run_until_idle(&loop, api, fds[0], replies);
    }
    run_until_idle(&loop, api, fds[0], replies);
    kw_api_close(api, on_api_closed, &closed);
    pump(NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    KW_ASSERT(closed && uv_loop_close(&loop) == 0);
    receive(fds[0], replies);
    close(fds[0]);
    kw_meta_state_free(fake.state);
    kw_config_free(cfg);
}

static void assert_valid_resp(const struct kw_str *replies) {
    struct kw_reply_scanner scan = {0};
    size_t at = 0;
    while (at < replies->len) {
        size_t used = 0;
        enum kw_reply_result result = kw_reply_scanner_feed(&scan, replies->data + at, replies->len - at, &used);
        KW_ASSERT(result != KW_REPLY_ERROR);
        if (result == KW_REPLY_MORE) break;
        at += used;
    }
    KW_ASSERT(scan.state == 0 && scan.pending == 0);
}

static bool mentions(const uint8_t *bytes, size_t len, const char *keyword) {
    size_t n = strlen(keyword);
    for (size_t i = 0; i + n <= len; i++)
        if (strncasecmp((const char *)bytes + i, keyword, n) == 0) return true;
    return false;
}

/*
 * Returns true if the replies may depend on timing: sizes, times, pushes, or requests in progress. A lock wait ends
 * with its own record, which shifts the indexes of later requests.
 */
static bool is_timing_dependent(const uint8_t *bytes, size_t len) {
    static const char *const keywords[] = {"info", "client", "prox", "watch", "tach", "restore", "id", "wait"};
    for (size_t w = 0; w < KW_ARRAY_LEN(keywords); w++)
        if (mentions(bytes, len, keywords[w])) return true;
    return false;
}

/* Keeps the replies :0 and :1, which are outcomes and cannot be the index of a request. */
static void remove_digits(struct kw_str *text) {
    size_t kept = 0;
    char previous = 0;
    for (size_t i = 0; i < text->len; i++) {
        char c = text->data[i];
        bool is_outcome = previous == ':' && (c == '0' || c == '1') && i + 1 < text->len && text->data[i + 1] == '\r';
        if (is_outcome || c < '0' || c > '9') text->data[kept++] = c;
        previous = c;
    }
    text->len = kept;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    if (size < 2 || size > INPUT_MAX) return 0;
    static bool quiet;
    if (!quiet) quiet = kw_log_open("/dev/null", KW_LOG_WARNING) == 0;
    struct kw_str unsplit = {0}, fragmented = {0};
    unsigned flags = data[0];
    run_session(data + 2, size - 2, flags, SIZE_MAX, 0, &unsplit);
    assert_valid_resp(&unsplit);
    run_session(data + 2, size - 2, flags, 1 + data[1] % 64, data[1], &fragmented);
    assert_valid_resp(&fragmented);
    /* A lock request that changes nothing takes a log index only if it is pipelined. Tokens and IDs are indexes. */
    if (mentions(data + 2, size - 2, "lock") || mentions(data + 2, size - 2, "session")) {
        remove_digits(&unsplit);
        remove_digits(&fragmented);
    }
    if (!is_timing_dependent(data + 2, size - 2)) {
        KW_ASSERT(unsplit.len == fragmented.len &&
                  (unsplit.len == 0 || memcmp(unsplit.data, fragmented.data, unsplit.len) == 0));
    }
    kw_str_deinit(&unsplit);
    kw_str_deinit(&fragmented);
    return 0;
}
