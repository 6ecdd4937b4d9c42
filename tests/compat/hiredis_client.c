/*
 * Tests the blocking and asynchronous (libuv) hiredis APIs against the proxy. hiredis_client.py compiles and runs this
 * program, and sets KEYWAY_PORT, KEYWAY_PROXY_PORT, KEYWAY_AUTH_PORT and KEYWAY_AUTH_PASSWORD.
 *
 * A test returns true if it passes, and prints the failed check otherwise. The RESP3 tests are skipped with hiredis
 * versions before 1.0. A failure to connect exits the program.
 */

#include <hiredis/adapters/libuv.h>
#include <hiredis/async.h>
#include <hiredis/hiredis.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <uv.h>

#define REQUEST_COUNT   20000
#define TIMEOUT_S       10
#define MAX_VALUE_BYTES ((size_t)20 << 20)

#define MUST(condition)                                                                                                \
    do {                                                                                                               \
        if (!(condition)) {                                                                                            \
            printf("    line %d: check failed: %s\n", __LINE__, #condition);                                           \
            return false;                                                                                              \
        }                                                                                                              \
    } while (0)

/* ---- Connections and replies. */

static int port_of(const char *variable) {
    const char *text = getenv(variable);

    if (!text) {
        printf("%s is not set\n", variable);
        exit(2);
    }
    return atoi(text);
}

static redisContext *dial_port(const char *variable) {
    const struct timeval timeout = {30, 0};
    redisContext *c = redisConnectWithTimeout("127.0.0.1", port_of(variable), timeout);

    if (!c || c->err) {
        printf("no connection: %s\n", c ? c->errstr : "no memory");
        exit(2);
    }
    redisSetTimeout(c, timeout);
    return c;
}

static redisContext *dial(void) {
    return dial_port("KEYWAY_PORT");
}

/* These helpers take ownership of the reply: they check it and free it. */

static bool checked(redisReply *r, bool ok) {
    if (!ok) printf("    reply of type %d: %s\n", r ? r->type : -1, r && r->str ? r->str : "");
    freeReplyObject(r);
    return ok;
}

static bool is_text(redisReply *r, int type, const char *text) {
    return checked(r, r && r->type == type && strcmp(r->str, text) == 0);
}

static bool is_status(redisReply *r, const char *text) {
    return is_text(r, REDIS_REPLY_STATUS, text);
}

static bool is_string(redisReply *r, const char *text) {
    return is_text(r, REDIS_REPLY_STRING, text);
}

static bool is_integer(redisReply *r, long long n) {
    return checked(r, r && r->type == REDIS_REPLY_INTEGER && r->integer == n);
}

static bool is_nil(redisReply *r) {
    return checked(r, r && r->type == REDIS_REPLY_NIL);
}

static bool is_error(redisReply *r, const char *start) {
    return checked(r, r && r->type == REDIS_REPLY_ERROR && strncmp(r->str, start, strlen(start)) == 0);
}

static bool element_is(const redisReply *r, size_t i, const char *text) {
    return i < r->elements && r->element[i]->str && strcmp(r->element[i]->str, text) == 0;
}

static bool is_strings(redisReply *r, size_t n, const char *const *texts) {
    bool ok = r && r->type == REDIS_REPLY_ARRAY && r->elements == n;

    for (size_t i = 0; ok && i < n; i++) ok = element_is(r, i, texts[i]);
    return checked(r, ok);
}

/* Returns pseudorandom bytes, so that shifted data cannot compare equal. */
static char *random_bytes(size_t size) {
    char *bytes = malloc(size);
    uint32_t x = 12345;

    if (!bytes) exit(2);
    for (size_t i = 0; i < size; i++) {
        x = x * 1664525U + 1013904223U;
        bytes[i] = (char)(x >> 24);
    }
    return bytes;
}

/* ---- Blocking API. */

static bool test_reply_types(void) {
    redisContext *c = dial();

    MUST(is_integer(redisCommand(c, "DEL h:list"), 0));
    MUST(is_status(redisCommand(c, "PING"), "PONG"));
    MUST(is_status(redisCommand(c, "SET h:%d %s", 7, "two words"), "OK"));
    MUST(is_string(redisCommand(c, "GET h:7"), "two words"));
    MUST(is_nil(redisCommand(c, "GET h:none")));
    MUST(is_integer(redisCommand(c, "RPUSH h:list a b c"), 3));
    MUST(is_strings(redisCommand(c, "LRANGE h:list 0 -1"), 3, (const char *const[]){"a", "b", "c"}));
    MUST(is_strings(redisCommand(c, "LRANGE h:none 0 -1"), 0, NULL));
    MUST(is_error(redisCommand(c, "INCR h:list"), "WRONGTYPE Operation against a key"));
    MUST(is_error(redisCommand(c, "GET"), "ERR wrong number of arguments for 'get' command"));
    MUST(is_error(redisCommand(c, "NOSUCH x"), "ERR unknown command 'NOSUCH'"));
    MUST(is_string(redisCommand(c, "ECHO still-here"), "still-here"));
    redisFree(c);
    return true;
}

static bool test_nested_replies(void) {
    redisContext *c = dial();
    redisReply *r =
        redisCommand(c, "EVAL %s 1 h:nested", "return {1, {'a', {2, false}}, {ok='fine'}, {err='bad'}, {}}");

    MUST(r && r->type == REDIS_REPLY_ARRAY && r->elements == 5);
    MUST(r->element[0]->integer == 1 && r->element[1]->elements == 2 && element_is(r->element[1], 0, "a"));
    MUST(r->element[1]->element[1]->element[1]->type == REDIS_REPLY_NIL);
    MUST(r->element[2]->type == REDIS_REPLY_STATUS && r->element[3]->type == REDIS_REPLY_ERROR);
    MUST(r->element[4]->type == REDIS_REPLY_ARRAY && r->element[4]->elements == 0);
    freeReplyObject(r);
    redisFree(c);
    return true;
}

static bool test_binary_arguments(void) {
    static const char key[] = "h:\0\r\n\xff", value[] = "\0$3\r\nabc\r\n";
    redisContext *c = dial();
    redisReply *r;

    MUST(is_status(redisCommand(c, "SET %b %b", key, sizeof(key), value, sizeof(value)), "OK"));
    r = redisCommand(c, "GET %b", key, sizeof(key));
    MUST(r && r->type == REDIS_REPLY_STRING && r->len == sizeof(value) && memcmp(r->str, value, r->len) == 0);
    freeReplyObject(r);
    MUST(is_integer(redisCommand(c, "EXISTS h:"), 0));
    redisFree(c);
    return true;
}

static bool test_pipeline(void) {
    redisContext *c = dial();
    void *reply;

    for (int i = 0; i < REQUEST_COUNT; i++) {
        redisAppendCommand(c, "SET h:pipe:%d %d", i, i * 3);
        redisAppendCommand(c, "INCR h:pipe:%d", i);
        redisAppendCommand(c, "LPUSH h:pipe:%d x", i);
    }
    for (int i = 0; i < REQUEST_COUNT; i++) {
        MUST(redisGetReply(c, &reply) == REDIS_OK && is_status(reply, "OK"));
        MUST(redisGetReply(c, &reply) == REDIS_OK && is_integer(reply, i * 3 + 1));
        MUST(redisGetReply(c, &reply) == REDIS_OK && is_error(reply, "WRONGTYPE"));
    }
    redisFree(c);
    return true;
}

static bool test_big_values(void) {
    redisContext *c = dial();
    char *value = random_bytes(MAX_VALUE_BYTES);
    redisReply *r;

    for (size_t size = 60000; size <= MAX_VALUE_BYTES; size *= 7) {
        MUST(is_status(redisCommand(c, "SET h:big %b", value, size), "OK"));
        redisAppendCommand(c, "GET h:big");
        redisAppendCommand(c, "STRLEN h:big");
        MUST(redisGetReply(c, (void **)&r) == REDIS_OK && r->type == REDIS_REPLY_STRING);
        MUST(r->len == size && memcmp(r->str, value, size) == 0);
        freeReplyObject(r);
        MUST(redisGetReply(c, (void **)&r) == REDIS_OK && is_integer(r, (long long)size));
    }
    free(value);
    redisFree(c);
    return true;
}

static bool test_transaction_and_watch(void) {
    redisContext *c = dial(), *other = dial();

    MUST(is_integer(redisCommand(c, "DEL {h}n"), 0));
    MUST(is_status(redisCommand(c, "MULTI"), "OK"));
    MUST(is_status(redisCommand(c, "SET {h}s words"), "QUEUED"));
    MUST(is_status(redisCommand(c, "GET {h}s"), "QUEUED"));
    MUST(is_strings(redisCommand(c, "EXEC"), 2, (const char *const[]){"OK", "words"}));
    MUST(is_error(redisCommand(c, "EXEC"), "ERR EXEC without MULTI"));
    MUST(is_status(redisCommand(c, "WATCH {h}n {h}s"), "OK"));
    MUST(is_integer(redisCommand(other, "INCR {h}n"), 1));
    MUST(is_status(redisCommand(c, "MULTI"), "OK"));
    MUST(is_status(redisCommand(c, "INCR {h}n"), "QUEUED"));
    MUST(is_nil(redisCommand(c, "EXEC")));
    MUST(is_string(redisCommand(c, "GET {h}n"), "1"));
    redisFree(c);
    redisFree(other);
    return true;
}

static bool test_timeouts(void) {
    redisContext *c = dial();

    MUST(is_nil(redisCommand(c, "BLPOP h:never 0.1")));
    redisSetTimeout(c, (struct timeval){0, 100000});
    MUST(redisCommand(c, "BLPOP h:never 20") == NULL && c->err == REDIS_ERR_IO);
    MUST(redisReconnect(c) == REDIS_OK);
    redisSetTimeout(c, (struct timeval){30, 0}); /* some versions keep the short timeout */
    MUST(is_status(redisCommand(c, "PING"), "PONG"));
    redisFree(c);
    return true;
}

static bool test_password(void) {
    redisContext *c = dial_port("KEYWAY_AUTH_PORT");

    MUST(is_error(redisCommand(c, "GET h:a"), "NOAUTH Authentication required"));
    MUST(is_error(redisCommand(c, "AUTH nope"), "WRONGPASS"));
    MUST(is_status(redisCommand(c, "AUTH default %s", getenv("KEYWAY_AUTH_PASSWORD")), "OK"));
    MUST(is_status(redisCommand(c, "SET h:a 1"), "OK"));
    redisFree(c);
    return true;
}

static bool test_quit(void) {
    redisContext *c = dial();

    MUST(is_status(redisCommand(c, "QUIT"), "OK"));
    MUST(redisCommand(c, "PING") == NULL && c->err != 0);
    redisFree(c);
    return true;
}

static bool next_is(redisContext *c, const char *kind, const char *channel, const char *text) {
    redisReply *r = NULL;

    if (redisGetReply(c, (void **)&r) != REDIS_OK) return false;
    return checked(r, r->elements == 3 && element_is(r, 0, kind) && element_is(r, 1, channel) &&
                          (text ? element_is(r, 2, text) : r->element[2]->type == REDIS_REPLY_INTEGER));
}

static bool test_subscribe(void) {
    redisContext *sub = dial(), *pub = dial();

    MUST(redisAppendCommand(sub, "SUBSCRIBE h:c1 h:c2") == REDIS_OK);
    MUST(next_is(sub, "subscribe", "h:c1", NULL) && next_is(sub, "subscribe", "h:c2", NULL));
    for (int i = 0; i < 1000; i++) {
        char text[16];
        snprintf(text, sizeof(text), "%d", i);
        MUST(is_integer(redisCommand(pub, "PUBLISH h:c%d %s", 1 + i % 2, text), 1));
        MUST(next_is(sub, "message", i % 2 ? "h:c2" : "h:c1", text));
    }
    MUST(redisAppendCommand(sub, "UNSUBSCRIBE h:c2 h:c1") == REDIS_OK);
    MUST(next_is(sub, "unsubscribe", "h:c2", NULL) && next_is(sub, "unsubscribe", "h:c1", NULL));
    MUST(is_string(redisCommand(sub, "ECHO normal"), "normal"));
    redisFree(sub);
    redisFree(pub);
    return true;
}

/* ---- RESP3. */

#if HIREDIS_MAJOR >= 1

static bool test_resp3_types(void) {
    redisContext *c = dial();
    redisReply *r = redisCommand(c, "HELLO 3");

    MUST(r && r->type == REDIS_REPLY_MAP && r->elements >= 2 && r->elements % 2 == 0);
    freeReplyObject(r);
    MUST(is_integer(redisCommand(c, "HSET h:hash f v"), 1));
    r = redisCommand(c, "HGETALL h:hash");
    MUST(r && r->type == REDIS_REPLY_MAP && r->elements == 2 && element_is(r, 0, "f") && element_is(r, 1, "v"));
    freeReplyObject(r);
    MUST(is_integer(redisCommand(c, "SADD h:set m"), 1));
    r = redisCommand(c, "SMEMBERS h:set");
    MUST(r && r->type == REDIS_REPLY_SET && r->elements == 1 && element_is(r, 0, "m"));
    freeReplyObject(r);
    MUST(is_integer(redisCommand(c, "ZADD h:zset 2.5 m"), 1));
    r = redisCommand(c, "ZSCORE h:zset m");
    MUST(r && r->type == REDIS_REPLY_DOUBLE && r->dval > 2.49 && r->dval < 2.51);
    freeReplyObject(r);
    MUST(is_nil(redisCommand(c, "GET h:none3")));
    r = redisCommand(c, "EVAL %s 1 h:any", "redis.setresp(3); return true");
    MUST(r && r->type == REDIS_REPLY_BOOL && r->integer == 1);
    freeReplyObject(r);
    r = redisCommand(c, "INFO server");
    MUST(r && r->type == REDIS_REPLY_VERB && strcmp(r->vtype, "txt") == 0 && strstr(r->str, "redis_version:"));
    freeReplyObject(r);
    MUST(is_integer(redisCommand(c, "DEL h:hash h:set h:zset"), 3));
    redisFree(c);
    return true;
}

struct pushes {
    int invalidated;
    int messages;
    int order_errors;
};

static void on_push(void *privdata, void *reply) {
    struct pushes *p = privdata;
    redisReply *r = reply;

    if (r->type == REDIS_REPLY_PUSH && element_is(r, 0, "invalidate"))
        p->invalidated += element_is(r->element[1], 0, "h:tracked");
    if (r->type == REDIS_REPLY_PUSH && element_is(r, 0, "message"))
        p->order_errors += atoi(r->element[2]->str) != p->messages++;
    freeReplyObject(r);
}

static bool test_resp3_pushes(void) {
    redisContext *c = dial(), *other = dial();
    struct pushes seen = {0, 0, 0};

    c->privdata = &seen;
    redisSetPushCallback(c, on_push);
    MUST(checked(redisCommand(c, "HELLO 3"), true));
    MUST(is_status(redisCommand(other, "SET h:tracked old"), "OK"));
    MUST(is_status(redisCommand(c, "CLIENT TRACKING ON"), "OK"));
    MUST(is_string(redisCommand(c, "GET h:tracked"), "old"));
    MUST(is_status(redisCommand(other, "SET h:tracked new"), "OK"));
    for (int i = 0; i < 5000 && !seen.invalidated; i++) MUST(is_status(redisCommand(c, "PING"), "PONG"));
    MUST(seen.invalidated == 1);
    MUST(redisAppendCommand(c, "SUBSCRIBE h:push") == REDIS_OK); /* confirmed by a push, not a reply */
    MUST(is_string(redisCommand(c, "GET h:tracked"), "new"));
    for (int i = 0; i < 1000; i++) MUST(is_integer(redisCommand(other, "PUBLISH h:push %d", i), 1));
    for (int i = 0; i < 5000 && seen.messages < 1000; i++) MUST(is_status(redisCommand(c, "PING"), "PONG"));
    MUST(seen.messages == 1000 && seen.order_errors == 0);
    redisFree(c);
    redisFree(other);
    return true;
}

#endif

/* ---- Asynchronous API. */

/* The state shared by the callbacks of one test. */
struct fixture {
    uv_loop_t loop;
    uv_timer_t timeout; /* stops a test that hangs */
    redisAsyncContext *first;
    redisAsyncContext *second;
    long received; /* correct replies or messages received */
    long errors;
    bool disconnected;
};

static void on_disconnect(const redisAsyncContext *ac, int status) {
    struct fixture *s = ac->data;

    s->disconnected = true;
    s->errors += status != REDIS_OK;
}

static redisAsyncContext *dial_async(struct fixture *s, const char *port) {
    redisAsyncContext *ac = redisAsyncConnect("127.0.0.1", port_of(port));

    if (!ac || ac->err) {
        printf("no connection: %s\n", ac ? ac->errstr : "no memory");
        exit(2);
    }
    ac->data = s;
    redisLibuvAttach(ac, &s->loop);
    redisAsyncSetDisconnectCallback(ac, on_disconnect);
    return ac;
}

static void on_timeout(uv_timer_t *timer) {
    struct fixture *s = timer->data;

    printf("    timed out after %d s\n", TIMEOUT_S);
    s->errors++;
    uv_stop(&s->loop);
}

static void fixture_init(struct fixture *s, bool two, const char *port) {
    memset(s, 0, sizeof(*s));
    uv_loop_init(&s->loop);
    uv_timer_init(&s->loop, &s->timeout);
    s->timeout.data = s;
    uv_timer_start(&s->timeout, on_timeout, TIMEOUT_S * 1000, 0);
    uv_unref((uv_handle_t *)&s->timeout);
    s->first = dial_async(s, port);
    s->second = two ? dial_async(s, port) : NULL;
}

/* Runs the loop until all connections are closed. Returns true if no errors occurred. */
static bool fixture_run(struct fixture *s) {
    uv_run(&s->loop, UV_RUN_DEFAULT);
    uv_close((uv_handle_t *)&s->timeout, NULL);
    uv_run(&s->loop, UV_RUN_NOWAIT);
    if (uv_loop_close(&s->loop)) printf("    the loop still has handles\n");
    if (s->errors) printf("    %ld wrong, after %ld right\n", s->errors, s->received);
    return s->disconnected && s->errors == 0;
}

static void on_incr(redisAsyncContext *ac, void *reply, void *privdata) {
    struct fixture *s = ac->data;
    const redisReply *r = reply;
    long i = (long)(intptr_t)privdata;

    if (r && r->type == REDIS_REPLY_INTEGER && r->integer == i + 1 && i == s->received)
        s->received++;
    else
        s->errors++;
    if (i == REQUEST_COUNT - 1) redisAsyncDisconnect(ac);
}

static bool test_async_replies_in_order(void) {
    struct fixture s;

    fixture_init(&s, false, "KEYWAY_PORT");
    redisAsyncCommand(s.first, NULL, NULL, "DEL h:async");
    for (long i = 0; i < REQUEST_COUNT; i++) redisAsyncCommand(s.first, on_incr, (void *)(intptr_t)i, "INCR h:async");
    MUST(fixture_run(&s) && s.received == REQUEST_COUNT);
    return true;
}

static void on_message(redisAsyncContext *ac, void *reply, void *privdata) {
    struct fixture *s = ac->data;
    const redisReply *r = reply;
    bool pattern = privdata != NULL;

    if (!r) return;
    if (element_is(r, 0, "subscribe") || element_is(r, 0, "psubscribe")) {
        for (int i = 0; i < 500 && r->element[2]->integer == 2; i++)
            redisAsyncCommand(s->second, NULL, NULL, "PUBLISH h:room:7 %d", i);
    } else if (element_is(r, 0, pattern ? "pmessage" : "message")) {
        s->errors += atoi(r->element[pattern ? 3 : 2]->str) != (int)(s->received / 2);
        if (++s->received == 1000) {
            redisAsyncDisconnect(s->second);
            redisAsyncCommand(s->first, NULL, NULL, "UNSUBSCRIBE");
            redisAsyncCommand(s->first, NULL, NULL, "PUNSUBSCRIBE");
            redisAsyncDisconnect(s->first);
        }
    } else if (!element_is(r, 0, "unsubscribe") && !element_is(r, 0, "punsubscribe")) {
        s->errors++;
    }
}

/* Subscribes by channel and by pattern. Both copies of a message must arrive before the next message. */
static bool test_async_subscribe(void) {
    static const char by_pattern = 'p';
    struct fixture s;

    fixture_init(&s, true, "KEYWAY_PORT");
    redisAsyncCommand(s.first, on_message, NULL, "SUBSCRIBE h:room:7");
    redisAsyncCommand(s.first, on_message, (void *)(uintptr_t)&by_pattern, "PSUBSCRIBE h:room:*");
    MUST(fixture_run(&s) && s.received == 1000);
    return true;
}

static void on_popped(redisAsyncContext *ac, void *reply, void *privdata) {
    struct fixture *s = ac->data;
    const redisReply *r = reply;

    (void)privdata;
    s->errors += !(r && r->elements == 2 && element_is(r, 1, "job"));
    s->received++;
    redisAsyncDisconnect(s->first);
    redisAsyncDisconnect(s->second);
}

static void on_incr_while_blocked(redisAsyncContext *ac, void *reply, void *privdata) {
    struct fixture *s = ac->data;
    const redisReply *r = reply;
    long i = (long)(intptr_t)privdata;

    s->errors += !(r && r->type == REDIS_REPLY_INTEGER) || i != s->received;
    s->received++;
    if (i == 99) redisAsyncCommand(ac, NULL, NULL, "RPUSH h:async-queue job");
}

/* A blocking pop on one connection must not stall the other. */
static bool test_async_blocking_pop(void) {
    struct fixture s;

    fixture_init(&s, true, "KEYWAY_PORT");
    redisAsyncCommand(s.first, on_popped, NULL, "BLPOP h:async-queue 20");
    for (long i = 0; i < 100; i++)
        redisAsyncCommand(s.second, on_incr_while_blocked, (void *)(intptr_t)i, "INCR h:meanwhile");
    MUST(fixture_run(&s) && s.received == 101);
    return true;
}

static void on_monitored(redisAsyncContext *ac, void *reply, void *privdata) {
    struct fixture *s = ac->data;
    const redisReply *r = reply;

    (void)privdata;
    if (!r) return;
    if (r->type == REDIS_REPLY_STATUS && strcmp(r->str, "OK") == 0) {
        redisAsyncCommand(s->second, NULL, NULL, "SET h:monitored 1");
        redisAsyncCommand(s->second, NULL, NULL, "ECHO h:enough");
    } else if (r->str && strstr(r->str, "] \"SET\" \"h:monitored\" \"1\"")) {
        s->received++;
    } else if (r->str && strstr(r->str, "] \"ECHO\" \"h:enough\"")) {
        redisAsyncDisconnect(s->second);
        redisAsyncFree(s->first); /* a graceful disconnect never finishes in MONITOR mode */
    }
}

static bool test_async_monitor(void) {
    struct fixture s;

    fixture_init(&s, true, "KEYWAY_PROXY_PORT"); /* MONITOR covers one proxy */
    redisAsyncCommand(s.first, on_monitored, NULL, "MONITOR");
    MUST(fixture_run(&s) && s.received == 1);
    return true;
}

/* ---- Test table. */

static const struct {
    const char *name;
    bool (*run)(void); /* NULL if this hiredis version does not support the test */
} tests[] = {
    {"types of replies", test_reply_types},
    {"nested replies", test_nested_replies},
    {"binary arguments", test_binary_arguments},
    {"pipeline", test_pipeline},
    {"big values", test_big_values},
    {"transaction and watch", test_transaction_and_watch},
    {"timeouts", test_timeouts},
    {"password", test_password},
    {"quit", test_quit},
    {"subscribe", test_subscribe},
#if HIREDIS_MAJOR >= 1
    {"RESP3 types", test_resp3_types},
    {"RESP3 pushes", test_resp3_pushes},
#else
    {"RESP3 types", NULL},
    {"RESP3 pushes", NULL},
#endif
    {"asynchronous: replies in order", test_async_replies_in_order},
    {"asynchronous: subscribe", test_async_subscribe},
    {"asynchronous: blocking pop", test_async_blocking_pop},
    {"asynchronous: monitor", test_async_monitor},
};

int main(void) {
    int passed = 0, failed = 0, skipped = 0;

    setvbuf(stdout, NULL, _IOLBF, 0);
    for (size_t i = 0; i < sizeof(tests) / sizeof(tests[0]); i++) {
        if (!tests[i].run) {
            printf("%s ... skipped: hiredis %d.%d reads RESP2 only\n", tests[i].name, HIREDIS_MAJOR, HIREDIS_MINOR);
            skipped++;
            continue;
        }
        bool ok = tests[i].run();
        printf("%s ... %s\n", tests[i].name, ok ? "ok" : "FAILED");
        *(ok ? &passed : &failed) += 1;
    }
    printf("%d passed, %d failed, %d skipped\n", passed, failed, skipped);
    return failed ? 1 : 0;
}
