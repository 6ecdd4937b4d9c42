/*
 * Parses Lua 5.1 (section 8 of the reference manual) with its scopes, and infers what each local variable can hold.
 * The inference ignores the order of statements: a variable has the join of everything that is assigned to it, and the
 * text is parsed again until no variable changes.
 *
 * A value escapes when it goes where the analysis does not follow, such as into a table or an unknown function. An
 * escaped KEYS may be changed, and an escaped redis.call or function may get any arguments. Redis makes the standard
 * library read-only, but the result does not rely on that.
 */
#include "lua/client_scripts/script_facts.h"

#include <string.h>

#include "base/alloc.h"
#include "cluster/catalog/command.h"
#include "lua/client_scripts/shebang.h"
#include "lua/client_scripts/token.h"
#include "lua/scripts/embedded.h"
#include "lua/scripts/event_markers.h"

/* A script beyond these limits is assumed to do anything. A step takes about as long as comparing two names. */
enum {
    DEPTH_MAX = 100,
    NAMES_MAX = 512,
    VALUES_MAX = 512,
    STEPS_MAX = 8000000,
    STEPS_PER_TOKEN = 32,
    BYTES_PER_STEP = 4
};

const char *const kw_script_harmless_fields[] = {
    "sha1hex",     "error_reply",    "status_reply",       "setresp",       "set_repl",          "replicate_commands",
    "log",         "debug",          "breakpoint",         "LOG_DEBUG",     "LOG_VERBOSE",       "LOG_NOTICE",
    "LOG_WARNING", "REPL_ALL",       "REPL_AOF",           "REPL_NONE",     "REPL_REPLICA",      "REPL_SLAVE",
    "SERVER_NAME", "VALKEY_VERSION", "VALKEY_VERSION_NUM", "REDIS_VERSION", "REDIS_VERSION_NUM", NULL,
};

enum kind {
    NOTHING, /* nil, false, or no assignment so far */
    UNKNOWN,
    KEY,          /* an element of KEYS */
    EXTENDED_KEY, /* the same, with or without a suffix */
    KEY_TABLE,    /* KEYS */
    KEY_ITERATOR, /* the results of ipairs(KEYS) */
    STRING,       /* a literal without escapes */
    COMMAND,      /* one of several literals that name commands */
    FUNCTION,     /* one that the script defines */
    REDIS,        /* the kinds from here to CODEC can lead to any call if they escape */
    CALL,         /* redis.call or redis.pcall */
    REGISTER,     /* redis.register_function */
    TABLE_LIBRARY,
    CODEC, /* cjson or cmsgpack */
    STRING_LIBRARY,
    FORMAT, /* string.format */
    UNPACK,
    PAIRS,
    PURE, /* a function that returns one value, and neither changes nor keeps its arguments */
};

struct value {
    enum kind kind;
    bool is_positive;   /* UNKNOWN: a literal integer above zero, or nil. As a TTL, it cannot delete a key. */
    bool expands;       /* to any number of values of its kind, at the end of a list */
    unsigned function;  /* FUNCTION: its index in `variables` */
    struct kw_arg text; /* STRING */
    uint64_t literals;  /* COMMAND, or a STRING that names one: as in struct kw_script_call */
    uint64_t excluded;  /* KEY or EXTENDED_KEY: bit N is set if it is not KEYS[N + 1] */
};

/* A local variable. A function also has an entry, which its parameters follow. */
struct variable {
    struct value value;
    unsigned parameter_count;
    bool has_varargs, escaped;
};

struct name {
    struct kw_arg text;
    unsigned variable, level; /* `level` counts the enclosing functions */
};

/* An expression that may turn out to be the target of an assignment. */
struct target {
    const struct name *local; /* NULL unless it is a local variable */
    struct value table;       /* of a field; REDIS for a global, because Keyway's preambles may let it be replaced */
    bool is_replaced;         /* read-only on a server, but a variable or a plain table inside Keyway's wrappers */
    bool is_call;             /* of any function */
    size_t call;              /* if it is a command's call, its number, counted from 1 */
};

struct parser {
    struct kw_script_facts *facts; /* each pass lists the calls and protections again */
    const char *text, *after_return;
    unsigned line;
    bool is_library, failed, changed;
    bool deleted, jumps; /* so far in this pass: a call that may delete a key; a loop or a function */
    size_t steps;
    unsigned flags, depth, level;
    unsigned loops;    /* that enclose the current token */
    unsigned captures; /* counts the uses of upvalues that may lead to a key */
    struct kw_lua_scan scan;
    struct kw_lua_token token;
    struct variable *variables; /* owned; in the order of their declarations, which is the same in every pass */
    unsigned variable_count, variable_capacity;
    struct name names[NAMES_MAX]; /* those in scope, innermost last */
    unsigned name_count;
    struct value values[VALUES_MAX]; /* a stack of the expression lists being parsed */
    unsigned value_count;
};

static const struct value nothing = {.kind = NOTHING}, unknown = {.kind = UNKNOWN};

/* ---- tokens */

/* Ends the parse. Every loop stops at the end of the text. */
static void fail(struct parser *p) {
    p->failed = true;
    p->scan.at = p->scan.end;
    p->token = (struct kw_lua_token){KW_LUA_END, p->scan.end, 0};
}

static void advance(struct parser *p) {
    struct kw_lua_token *token = &p->token;
    const char *previous = token->data;
    *token = kw_lua_token_next_whole(&p->scan);
    for (; previous < token->data; previous++) p->line += *previous == '\n';
    p->steps += STEPS_PER_TOKEN;
    if (kw_lua_token_is_ambiguous(token) || p->scan.is_unterminated || p->steps > STEPS_MAX) fail(p);
}

#define IS_AT(p, ...) kw_lua_token_is_one_of(&(p)->token, (const char *const[]){__VA_ARGS__, NULL})

static bool take(struct parser *p, const char *word) {
    if (!kw_lua_token_is(&p->token, word)) return false;
    advance(p);
    return true;
}

static void expect(struct parser *p, const char *word) {
    if (!take(p, word)) fail(p);
}

static struct kw_arg take_name(struct parser *p) {
    struct kw_arg name = {p->token.data, p->token.len};
    if (p->token.kind != KW_LUA_NAME) fail(p);
    advance(p);
    return name;
}

/* Returns true if the current token is of this kind, and the symbol follows it. */
static bool is_before(const struct parser *p, enum kw_lua_kind kind, const char *symbol) {
    struct kw_lua_scan ahead = p->scan;
    struct kw_lua_token next = kw_lua_token_next_whole(&ahead);
    return p->token.kind == kind && kw_lua_token_is(&next, symbol);
}

static bool is_at_positive_integer(const struct parser *p) {
    long long number;
    return p->token.kind == KW_LUA_NUMBER && kw_arg_int(&(struct kw_arg){p->token.data, p->token.len}, &number) &&
           number > 0;
}

/* Returns the positions in KEYS that the index at the current token cannot be. Only a lone integer excludes any. */
static uint64_t exclude_positions(const struct parser *p) {
    long long index;
    bool is_integer =
        is_before(p, KW_LUA_NUMBER, "]") && kw_arg_int(&(struct kw_arg){p->token.data, p->token.len}, &index);
    return is_integer && index >= 1 && index <= KW_SCRIPT_POSITIONS_MAX ? ~(UINT64_C(1) << (index - 1)) : 0;
}

/* ---- values and variables */

static bool is_positive(struct value value) {
    return value.kind == NOTHING || (value.kind == UNKNOWN && value.is_positive);
}

/* Returns the unknown value that replaces it. */
static struct value escape(struct parser *p, struct value value) {
    KW_ASSERT(value.kind != FUNCTION || value.function < p->variable_capacity);
    if (value.kind == KEY) p->flags |= KW_SCRIPT_READS_KEYS;
    if (value.kind == KEY_TABLE || value.kind == KEY_ITERATOR || value.kind == STRING_LIBRARY)
        p->flags |= KW_SCRIPT_ANY_KEY;
    if (value.kind >= REDIS && value.kind <= CODEC) p->flags |= KW_SCRIPT_ANY_CALL;
    if (value.kind == FUNCTION && !p->variables[value.function].escaped)
        p->changed = p->variables[value.function].escaped = true;
    return unknown;
}

static bool starts_with_key(struct value value) {
    return value.kind == KEY || value.kind == EXTENDED_KEY;
}

/* Returns the result of appending to a value. That fails for nil and false, unless a metamethod handles them. */
static struct value extend(struct parser *p, struct value value) {
    (void)escape(p, value);
    if (p->flags & KW_SCRIPT_METATABLES) return unknown;
    if (starts_with_key(value)) return (struct value){.kind = EXTENDED_KEY, .excluded = value.excluded};
    return value.kind == NOTHING ? nothing : unknown;
}

static struct value join_kinds(struct parser *p, struct value a, struct value b) {
    a.expands = b.expands = false;
    if (a.kind == NOTHING) return b;
    if (b.kind != NOTHING) a.excluded &= b.excluded;
    if (b.kind == NOTHING ||
        (a.kind == b.kind && a.function == b.function && a.literals == b.literals && kw_arg_same(a.text, b.text)))
        return a;
    if (starts_with_key(a) && starts_with_key(b)) {
        p->flags |= KW_SCRIPT_READS_KEYS;
        return (struct value){.kind = EXTENDED_KEY, .excluded = a.excluded};
    }
    if (a.literals && b.literals) return (struct value){.kind = COMMAND, .literals = a.literals | b.literals};
    escape(p, a);
    return escape(p, b);
}

static struct value join(struct parser *p, struct value a, struct value b) {
    struct value value = join_kinds(p, a, b);
    value.is_positive = is_positive(a) && is_positive(b);
    return value;
}

static void store(struct parser *p, unsigned variable, struct value value) {
    KW_ASSERT(variable < p->variable_capacity);
    struct value old = p->variables[variable].value;
    value = join(p, old, value);
    p->changed |= value.kind != old.kind || value.literals != old.literals || value.excluded != old.excluded;
    p->changed |= is_positive(value) != is_positive(old);
    p->variables[variable].value = value;
}

static unsigned add_variable(struct parser *p) {
    if (p->variable_count == p->variable_capacity) {
        p->variable_capacity = 2 * p->variable_capacity + 16;
        p->variables = kw_realloc(p->variables, p->variable_capacity * sizeof(*p->variables));
        memset(p->variables + p->variable_count, 0, (p->variable_capacity - p->variable_count) * sizeof(*p->variables));
    }
    return p->variable_count++;
}

static unsigned declare(struct parser *p, struct kw_arg name, struct value value) {
    unsigned variable = add_variable(p);
    store(p, variable, value);
    if (p->name_count < NAMES_MAX)
        p->names[p->name_count++] = (struct name){name, variable, p->level};
    else
        fail(p);
    return variable;
}

static const struct name *find_local(struct parser *p, struct kw_arg name) {
    for (unsigned i = p->name_count; i > 0; i--, p->steps++) {
        if (kw_arg_same(p->names[i - 1].text, name)) return &p->names[i - 1];
    }
    return NULL;
}

/* Returns a field of a built-in table. The globals are those of NOTHING. */
static struct value find_built_in(enum kind table, struct kw_arg name) {
    /* clang-format off */
    static const struct { const char *name; enum kind table, kind; } rows[] = {
        {"KEYS", NOTHING, KEY_TABLE}, {"redis", NOTHING, REDIS}, {"server", NOTHING, REDIS},
        {"_G", NOTHING, REDIS}, /* just as read-only; parse_variable() assumes the worst about its fields */
        {"table", NOTHING, TABLE_LIBRARY}, {"cjson", NOTHING, CODEC}, {"cmsgpack", NOTHING, CODEC},
        {"unpack", NOTHING, UNPACK}, {"ipairs", NOTHING, PAIRS}, {"pairs", NOTHING, PAIRS},
        {"tostring", NOTHING, PURE}, {"tonumber", NOTHING, PURE}, {"type", NOTHING, PURE},
        {"call", REDIS, CALL}, {"pcall", REDIS, CALL}, {"register_function", REDIS, REGISTER},
        {"unpack", TABLE_LIBRARY, UNPACK}, {"concat", TABLE_LIBRARY, PURE}, {"getn", TABLE_LIBRARY, PURE},
        {"string", NOTHING, STRING_LIBRARY}, {"format", STRING_LIBRARY, FORMAT},
        {"encode", CODEC, PURE}, {"decode", CODEC, PURE}, {"pack", CODEC, PURE},
    };
    /* clang-format on */
    for (size_t i = 0; i < KW_ARRAY_LEN(rows); i++) {
        if (rows[i].table == table && kw_arg_equals(name, rows[i].name)) return (struct value){.kind = rows[i].kind};
    }
    return unknown;
}

static struct value read_field(struct parser *p, struct value table, struct value key) {
    escape(p, key);
    if (table.kind == NOTHING) return nothing;
    if (table.kind == KEY_TABLE) return (struct value){.kind = KEY};
    if (key.kind != STRING || table.kind == KEY) return escape(p, table);
    struct value field = find_built_in(table.kind, key.text);
    if (table.kind != REDIS || kw_arg_equals(key.text, "call")) return field;
    struct kw_lua_token name = {KW_LUA_NAME, key.text.data, key.text.len};
    bool is_known = field.kind != UNKNOWN || kw_lua_token_is_one_of(&name, kw_script_harmless_fields);
    p->flags |= KW_SCRIPT_API | (field.kind == CALL ? KW_SCRIPT_CATCHES : 0) | (is_known ? 0 : KW_SCRIPT_UNKNOWN_API);
    return field;
}

static struct value parse_variable(struct parser *p, struct target *target) {
    bool leads_to_globals = IS_AT(p, "_G", "load", "loadstring", "getfenv", "setfenv");
    /* The names that scripts/acl_shadows.lua, scripts/keyspace/globals.lua and scripts/txn/redis_api.lua declare. */
    bool is_replaced = IS_AT(p, "redis", "server", "KEYS", "ARGV", "pcall", "xpcall", "math", "coroutine", "_G", "load",
                             "loadstring", "getfenv", "setfenv");
    struct kw_arg name = take_name(p);
    const struct name *local = find_local(p, name);
    *target = (struct target){.local = local, .table.kind = REDIS, .is_replaced = is_replaced && !local};
    if (!local && leads_to_globals) p->flags |= KW_SCRIPT_ANY_CALL | KW_SCRIPT_GLOBALS;
    if (!target->local) return find_built_in(NOTHING, name);
    struct value value = p->variables[target->local->variable].value;
    bool leads_to_key = starts_with_key(value) || value.kind == KEY_TABLE || value.kind == FUNCTION;
    p->captures += leads_to_key && target->local->level < p->level;
    return value;
}

static struct target field_of(struct value table) {
    return (struct target){.table = table, .is_replaced = table.kind == REDIS};
}

/* Returns the array with room for one more item. Its capacity is a power of two. */
static void *grow(void *items, size_t count, size_t size) {
    return count & (count - 1) ? items : kw_realloc(items, (count ? 2 * count : 1) * size);
}

static void protect(struct parser *p, const char *at, const char *text) {
    KW_ASSERT(at >= p->text);
    struct kw_script_facts *facts = p->facts;
    facts->protections = grow(facts->protections, facts->protection_count, sizeof(*facts->protections));
    facts->protections[facts->protection_count++] = (struct kw_script_insertion){(size_t)(at - p->text), text};
}

/* A library's upvalues last from one call to the next, which has other keys. */
static void assign(struct parser *p, const struct target *target, struct value value) {
    if (!target->local) escape(p, target->table);
    if (!target->local || (p->is_library && target->local->level < p->level)) value = escape(p, value);
    if (target->local) store(p, target->local->variable, value);
}

/* ---- expression lists, which are the values on the stack from `first` on */

static void push(struct parser *p, struct value value) {
    if (p->value_count < VALUES_MAX)
        p->values[p->value_count++] = value;
    else
        fail(p);
}

static struct value nth_value(const struct parser *p, unsigned first, unsigned nth) {
    KW_ASSERT(p->value_count <= VALUES_MAX);
    if (first + nth < p->value_count) return p->values[first + nth];
    if (first >= p->value_count || !p->values[p->value_count - 1].expands) return nothing;
    return p->values[p->value_count - 1];
}

static void escape_list(struct parser *p, unsigned first) {
    while (p->value_count > first) escape(p, p->values[--p->value_count]);
}

/* ---- calls */

static bool deletes(const struct kw_command *cmd) {
    for (unsigned i = 0; i < cmd->key_spec_count; i++) {
        if (cmd->key_specs[i].flags & (KW_KEY_DELETE | KW_KEY_RM)) return true;
    }
    return false;
}

/* The command's name is at `first`. */
static void note_key_use(struct parser *p, const struct kw_command *cmd, unsigned first, uint64_t positions) {
    uint8_t effects = kw_queue_use_effects_in_script(cmd, is_positive(nth_value(p, first, 2)));
    p->facts->unused_keys &= ~positions;
    for (; positions; positions &= positions - 1, p->steps++)
        p->facts->queue_effects[__builtin_ctzll(positions)] |= effects;
}

/* Returns the flags for a call of this command, whose name is at `first`. */
static unsigned check_arguments(struct parser *p, const struct kw_command *cmd, unsigned first) {
    bool has_keys = kw_command_keys_possible(cmd) || cmd->key_spec_count > 0;
    if (!cmd->container && !has_keys && cmd->acl_categories & KW_ACL_KEYSPACE)
        return KW_SCRIPT_ANY_KEY | KW_SCRIPT_NODE_WIDE;
    if (cmd->container || (has_keys && !cmd->keys_simple)) return KW_SCRIPT_ANY_KEY;
    unsigned flags = cmd->last_key < -1 ? KW_SCRIPT_READS_KEYS : 0;
    /* The last value can expand, so continue until every kind of position has come up. */
    int end = (int)(p->value_count - first) + cmd->first_key + cmd->key_step + (cmd->last_key < 0 ? 0 : cmd->last_key);
    for (int nth = 1; nth <= end; nth++) {
        struct value value = nth_value(p, first, (unsigned)nth);
        bool is_key = has_keys && nth >= cmd->first_key && (cmd->last_key < 0 || nth <= cmd->last_key) &&
                      (nth - cmd->first_key) % cmd->key_step == 0;
        if (is_key && !starts_with_key(value) && value.kind != NOTHING) flags |= KW_SCRIPT_ANY_KEY;
        if (is_key && value.kind == EXTENDED_KEY) {
            flags |= KW_SCRIPT_EXTENDED_KEY;
            p->facts->extended_keys |= ~value.excluded;
        }
        if (is_key && value.kind == KEY) note_key_use(p, cmd, first, ~value.excluded);
        if (!is_key && value.kind == KEY) flags |= KW_SCRIPT_READS_KEYS;
    }
    return flags;
}

/* The module refuses the same calls: see rejects_script() in module/txn/program/hop_call.c. */
static bool may_be_refused(struct parser *p, const struct kw_command *cmd, unsigned first) {
    static const char *const names[] = {"migrate",        "move",   "pfdebug", "pfselftest",
                                        "restore-asking", "select", "swapdb"};
    for (size_t i = 0; i < KW_ARRAY_LEN(names); i++)
        if (strcmp(cmd->name, names[i]) == 0) return true;
    for (unsigned nth = 3; first + nth < p->value_count && strcmp(cmd->name, "copy") == 0; nth++) {
        struct value option = nth_value(p, first, nth);
        if (option.kind == STRING && kw_arg_is(&option.text, "db")) return true;
    }
    return kw_starts_with(cmd->name, strlen(cmd->name), "slowlog") && strcmp(cmd->name, "slowlog|help") != 0;
}

/* A call that is certainly the script's first has no write before it. A library's callbacks are one level deep. */
static void note_late_refusal(struct parser *p, const struct kw_script_call *call, const struct kw_command *cmd,
                              unsigned first) {
    struct kw_script_refusal *refusal = &p->facts->refusal;
    if (call == p->facts->calls && p->loops == 0 && p->level <= p->is_library) return;
    if (strcmp(cmd->name, "select") == 0)
        kw_script_refusal_add_select(refusal, (struct kw_lua_scan){.at = p->text + call->offset, .end = p->scan.end});
    else if (strcmp(cmd->name, "flushall") == 0)
        refusal->flushes_all = true;
    else
        refusal->is_unconditional |= may_be_refused(p, cmd, first);
}

/* Completes the call from the arguments on the stack. A name that is always nil makes it fail. */
static void call_command(struct parser *p, struct kw_script_call *call, unsigned first) {
    struct value name = nth_value(p, first, 0), second = nth_value(p, first, 1);
    bool follows_delete = p->deleted;
    call->literals = name.literals;
    call->is_computed = !name.literals && name.kind != NOTHING;
    p->facts->called |= name.literals;
    if (call->is_computed) p->flags |= KW_SCRIPT_ANY_COMMAND;
    for (uint64_t rest = name.literals; rest; rest &= rest - 1, p->steps += p->value_count - first) {
        KW_ASSERT((unsigned)__builtin_ctzll(rest) < p->facts->literal_count);
        const struct kw_script_literal *literal = &p->facts->literals[__builtin_ctzll(rest)];
        const struct kw_arg words[] = {literal->text, second.text};
        if (name.kind == STRING) call->cmd = kw_command_resolve(words, second.kind == STRING ? 2 : 1);
        const struct kw_command *cmd = call->cmd ? call->cmd : literal->cmd;
        if (cmd->traits & KW_TRAIT_STATE && cmd->serving->how == KW_SERVE_REJECTED) p->facts->stateful = cmd;
        if (may_be_refused(p, cmd, first)) p->flags |= KW_SCRIPT_MAY_BE_REFUSED | KW_SCRIPT_UNDECLARED_KEYS;
        note_late_refusal(p, call, cmd, first);
        if (cmd->traits & KW_TRAIT_UNROUTED) p->flags |= KW_SCRIPT_CALLS_UNROUTED;
        p->flags |= check_arguments(p, literal->cmd, first) | (follows_delete ? KW_SCRIPT_USE_AFTER_DELETE : 0);
        p->deleted |= deletes(literal->cmd);
    }
}

/* Takes the arguments off the stack. */
static void call_function(struct parser *p, unsigned function, unsigned first) {
    unsigned count = p->variables[function].parameter_count;
    for (unsigned i = 0; i < count; i++) store(p, function + 1 + i, nth_value(p, first, i));
    if (p->variables[function].has_varargs) {
        escape(p, nth_value(p, first, count)); /* the last value can also expand into "..." */
        escape_list(p, first + count);
    }
    p->value_count = first;
}

/* Takes the arguments off the stack, and returns the result. */
static struct value call(struct parser *p, struct value callee, unsigned first) {
    KW_ASSERT(first <= p->value_count);
    struct value argument = nth_value(p, first, callee.kind == REGISTER);
    struct value result = {.kind = UNKNOWN, .expands = callee.kind != PURE && callee.kind != CALL};
    bool reads_table = callee.kind == UNPACK || callee.kind == PAIRS;
    if (callee.kind == NOTHING || (reads_table && argument.kind == NOTHING)) {
        result = nothing;
    } else if (reads_table && argument.kind == KEY_TABLE) {
        result.kind = callee.kind == UNPACK ? KEY : KEY_ITERATOR;
        escape_list(p, first + 1);
    } else if (callee.kind == FUNCTION) {
        call_function(p, callee.function, first);
    } else if (callee.kind == REGISTER && argument.kind == FUNCTION) {
        p->value_count = first;
        push(p, (struct value){.kind = KEY_TABLE});
        push(p, unknown);
        call_function(p, argument.function, first);
    } else if (callee.kind == FORMAT) {
        bool copies_first = argument.kind == STRING && kw_starts_with(argument.text.data, argument.text.len, "%s");
        result = copies_first ? extend(p, nth_value(p, first, 1)) : argument.kind == NOTHING ? nothing : unknown;
        escape_list(p, first);
    } else if (callee.kind == PURE) {
        for (unsigned i = first; i < p->value_count; i++)
            if (p->values[i].kind == KEY || p->values[i].kind == KEY_TABLE) p->flags |= KW_SCRIPT_READS_KEYS;
    } else if (callee.kind != CALL && (callee.kind != REGISTER || argument.kind != NOTHING)) {
        escape_list(p, first);
    }
    p->value_count = first;
    return result;
}

/* ---- expressions */

static struct value parse_expression(struct parser *p, bool in_or);
static void parse_block(struct parser *p);

/* Only a `for` statement may keep the results of ipairs(KEYS), because they include KEYS itself. */
static void parse_list(struct parser *p, bool is_loop) {
    unsigned first = p->value_count;
    do {
        struct value value = parse_expression(p, false);
        bool iterates = is_loop && p->value_count == first && IS_AT(p, "do");
        if (value.kind == KEY_ITERATOR && !iterates) value.kind = escape(p, value).kind;
        push(p, value);
    } while (take(p, ","));
}

/*
 * Parses the parameters and the body. A closure that escapes in a library may run during a later call, with the keys of
 * an earlier one.
 */
static struct value parse_function(struct parser *p, bool is_method) {
    unsigned function = add_variable(p), scope = p->name_count, captures = p->captures;
    struct value argument = p->variables[function].escaped ? unknown : nothing;
    p->jumps = true;
    p->level++;
    if (is_method) declare(p, kw_arg_of("self"), argument);
    expect(p, "(");
    while (p->token.kind == KW_LUA_NAME) {
        declare(p, take_name(p), argument);
        (void)take(p, ",");
    }
    p->variables[function].parameter_count = p->variable_count - function - 1;
    p->variables[function].has_varargs = take(p, "...");
    if (p->variables[function].has_varargs) declare(p, kw_arg_of("arg"), unknown);
    expect(p, ")");
    parse_block(p);
    expect(p, "end");
    p->name_count = scope;
    if (--p->level > 0 && p->is_library && p->variables[function].escaped && p->captures > captures)
        p->flags |= KW_SCRIPT_ANY_KEY;
    return (struct value){.kind = FUNCTION, .function = function};
}

/* With `callback`, stores the field of that name there instead of letting it escape. */
static struct value parse_table(struct parser *p, struct value *callback) {
    expect(p, "{");
    while (!IS_AT(p, "}")) {
        bool is_callback = false;
        if (take(p, "[")) {
            escape(p, parse_expression(p, false));
            expect(p, "]");
            expect(p, "=");
        } else if (is_before(p, KW_LUA_NAME, "=")) {
            is_callback = kw_arg_equals(take_name(p), "callback") && callback;
            advance(p);
        }
        struct value value = parse_expression(p, false);
        if (is_callback)
            *callback = join(p, *callback, value);
        else
            escape(p, value);
        if (!take(p, ",") && !take(p, ";")) break;
    }
    expect(p, "}");
    return unknown;
}

static struct value parse_string(struct parser *p) {
    struct value value = {.kind = STRING, .text = {p->token.data, p->token.len}};
    advance(p);
    for (size_t i = 0; i < value.text.len; i++) {
        if (strchr("\\\r\n", value.text.data[i])) return unknown; /* Lua changes these */
    }
    for (size_t i = 0; i < p->facts->literal_count; i++, p->steps++)
        if (kw_arg_same(value.text, p->facts->literals[i].text)) value.literals = UINT64_C(1) << i;
    return value;
}

/* Lists a command's call, before any that are among its arguments. Returns its number. */
static size_t add_call(struct parser *p) {
    struct kw_script_facts *facts = p->facts;
    facts->calls = grow(facts->calls, facts->call_count, sizeof(*facts->calls));
    facts->calls[facts->call_count] =
        (struct kw_script_call){.offset = (size_t)(p->scan.at - p->text), .line = p->line};
    return ++facts->call_count;
}

static struct value parse_call(struct parser *p, struct value callee, struct target *target) {
    unsigned first = p->value_count;
    target->is_call = true;
    target->call = callee.kind == CALL ? add_call(p) : 0;
    bool has_parentheses = take(p, "(");
    /* No argument can be inserted into these forms. */
    if (target->call && (!has_parentheses || IS_AT(p, ")"))) p->flags |= KW_SCRIPT_COMPUTED_CALLS;
    if (IS_AT(p, "{") && (!has_parentheses || callee.kind == REGISTER)) {
        struct value callback = nothing;
        push(p, parse_table(p, callee.kind == REGISTER ? &callback : NULL));
        push(p, callback);
    } else if (!has_parentheses) {
        push(p, parse_string(p));
    } else if (!IS_AT(p, ")")) {
        parse_list(p, false);
    }
    if (has_parentheses) expect(p, ")");
    if (target->call) call_command(p, &p->facts->calls[target->call - 1], first);
    return call(p, callee, first);
}

/* Parses a variable or a parenthesized expression, and the fields and calls that follow it. */
static struct value parse_prefix(struct parser *p, struct target *target) {
    struct value value;
    bool is_returned = p->token.data == p->after_return;
    *target = (struct target){0};
    if (take(p, "(")) {
        value = join(p, nothing, parse_expression(p, false));
        expect(p, ")");
    } else {
        value = parse_variable(p, target);
    }
    while (IS_AT(p, ".", "[", ":", "(", "{") || p->token.kind == KW_LUA_STRING) {
        *target = field_of(value);
        if (take(p, ".")) {
            value = read_field(p, value, (struct value){.kind = STRING, .text = take_name(p)});
        } else if (take(p, "[")) {
            uint64_t excluded = value.kind == KEY_TABLE ? exclude_positions(p) : 0;
            value = read_field(p, value, parse_expression(p, false));
            value.excluded = excluded;
            expect(p, "]");
        } else if (take(p, ":")) {
            (void)take_name(p);
            value = parse_call(p, escape(p, value), target);
        } else {
            value = parse_call(p, value, target);
        }
    }
    if (target->call) p->facts->calls[target->call - 1].is_returned = is_returned;
    return value;
}

static struct value parse_operand(struct parser *p) {
    struct target target;
    if (p->token.kind == KW_LUA_STRING) return parse_string(p);
    if (IS_AT(p, "{")) return parse_table(p, NULL);
    if (take(p, "function")) return parse_function(p, false);
    if (take(p, "nil") || take(p, "false")) return nothing;
    if (p->token.kind != KW_LUA_NUMBER && !IS_AT(p, "true", "...")) return parse_prefix(p, &target);
    struct value value = {.kind = UNKNOWN, .expands = IS_AT(p, "..."), .is_positive = is_at_positive_integer(p)};
    advance(p);
    return value;
}

/*
 * Parses operands with any operators but `and` and `or`. The result is unknown, unless it is `first .. rest`. Only the
 * comparisons have a lower precedence than that.
 */
static struct value parse_operation(struct parser *p) {
    struct value result = unknown;
    for (bool is_first = true;; is_first = false) {
        bool is_measured = false, is_plain = is_first;
        for (; IS_AT(p, "not", "#", "-"); advance(p), is_plain = false) is_measured = !IS_AT(p, "-");
        struct value value = parse_operand(p);
        bool compares = IS_AT(p, "==", "~=", "<", "<=", ">", ">=");
        bool continues = compares || IS_AT(p, "..", "+", "-", "*", "/", "%", "^");
        if (is_plain && !continues) return value;
        if (is_plain && IS_AT(p, "..")) result = extend(p, value);
        if (compares) result = unknown;
        if (!is_measured || value.kind == KEY || IS_AT(p, "^")) escape(p, value); /* into a metamethod */
        if (!continues) return result;
        advance(p);
    }
}

/* The left operand of `and` is the result only if it is nil or false. */
static struct value parse_expression(struct parser *p, bool in_or) {
    if (++p->depth > DEPTH_MAX) fail(p);
    struct value value = p->failed ? unknown : parse_operation(p);
    while (take(p, "and")) value = join(p, nothing, parse_operation(p));
    while (!in_or && take(p, "or")) value = join(p, value, parse_expression(p, true));
    p->depth--;
    return value;
}

/* ---- statements */

static void parse_scope(struct parser *p) {
    unsigned scope = p->name_count;
    parse_block(p);
    p->name_count = scope;
}

/* Parses the names of a `local` or `for` statement and their values. The names are not in scope for those. */
static void parse_declaration(struct parser *p, bool is_loop) {
    unsigned first = p->value_count;
    do push(p, (struct value){.text = take_name(p)});
    while (take(p, ","));
    unsigned values = p->value_count;
    if (take(p, "=") || (is_loop && take(p, "in"))) parse_list(p, is_loop);
    enum kind iterator = nth_value(p, values, 0).kind;
    for (unsigned i = 0; i < values - first; i++) {
        struct value value = !is_loop ? nth_value(p, values, i) : iterator == NOTHING ? nothing : unknown;
        if (iterator == KEY_ITERATOR && i == 1) value.kind = KEY;
        declare(p, p->values[first + i].text, value);
    }
    if (is_loop && iterator != KEY_ITERATOR) escape_list(p, values);
    p->value_count = first;
}

/* Parses a call, or the rest of an assignment from its nth target. Leaves the values on the stack. */
static void parse_assignment(struct parser *p, unsigned first, unsigned nth, bool must_fail) {
    struct target target;
    (void)parse_prefix(p, &target);
    must_fail |= target.is_replaced;
    if (target.call) p->facts->calls[target.call - 1].is_statement = true;
    if (nth == 0 && !IS_AT(p, ",", "=")) {
        if (!target.is_call) fail(p); /* the server's syntax error must not quote a wrapper */
        return;
    }
    if (++p->depth > DEPTH_MAX) fail(p);
    if (take(p, ",")) {
        parse_assignment(p, first, nth + 1, must_fail);
    } else {
        if (must_fail) protect(p, p->token.data, ",__keyway"); /* Lua assigns to the last target first */
        expect(p, "=");
        parse_list(p, false);
    }
    assign(p, &target, nth_value(p, first, nth));
    p->depth--;
}

static void parse_function_statement(struct parser *p) {
    struct target target;
    const char *start = p->token.data;
    advance(p);
    struct value value = parse_variable(p, &target);
    bool is_method = false;
    while (!is_method && (take(p, ".") || (is_method = take(p, ":")))) {
        target = field_of(value);
        value = read_field(p, value, (struct value){.kind = STRING, .text = take_name(p)});
    }
    if (target.is_replaced) protect(p, start, "__keyway=nil ");
    assign(p, &target, parse_function(p, is_method));
}

static void parse_if(struct parser *p) {
    do {
        (void)parse_expression(p, false);
        expect(p, "then");
        parse_scope(p);
    } while (take(p, "elseif"));
    if (take(p, "else")) parse_scope(p);
    expect(p, "end");
}

/* Parses `do`, `while` and `for`. */
static void parse_do(struct parser *p) {
    unsigned scope = p->name_count;
    bool is_loop = !IS_AT(p, "do");
    p->jumps |= is_loop;
    p->loops += is_loop;
    if (take(p, "for"))
        parse_declaration(p, true);
    else if (take(p, "while"))
        (void)parse_expression(p, false);
    expect(p, "do");
    parse_block(p);
    expect(p, "end");
    p->loops -= is_loop;
    p->name_count = scope;
}

static bool is_at_end_of_block(const struct parser *p) {
    return p->token.kind == KW_LUA_END || IS_AT(p, "end", "else", "elseif", "until");
}

static void parse_statement(struct parser *p) {
    unsigned scope = p->name_count, first = p->value_count;
    if (take(p, "local")) {
        if (take(p, "function")) {
            unsigned variable = declare(p, take_name(p), nothing);
            store(p, variable, parse_function(p, false));
        } else {
            parse_declaration(p, false);
        }
    } else if (take(p, "if")) {
        parse_if(p);
    } else if (IS_AT(p, "do", "while", "for")) {
        parse_do(p);
    } else if (take(p, "repeat")) {
        p->jumps = true;
        p->loops++;
        parse_block(p);
        expect(p, "until");
        (void)parse_expression(p, false);
        p->loops--;
        p->name_count = scope;
    } else if (IS_AT(p, "function")) {
        parse_function_statement(p);
    } else if (take(p, "return")) {
        p->after_return = p->token.data;
        if (!is_at_end_of_block(p) && !IS_AT(p, ";")) parse_list(p, false);
        escape_list(p, first);
    } else if (!take(p, "break") && !take(p, ";")) {
        parse_assignment(p, first, 0, false);
        p->value_count = first;
    }
}

static void parse_block(struct parser *p) {
    if (++p->depth > DEPTH_MAX) fail(p);
    while (!is_at_end_of_block(p)) parse_statement(p);
    p->depth--;
}

/* ---- facts from each token by itself, which also hold for a text that the parser cannot follow */

static unsigned add_literal(struct kw_script_facts *facts, struct kw_arg text) {
    if (kw_event_markers_is_channel(text)) return KW_SCRIPT_NAMES_EVENTS_CHANNEL;
    const struct kw_command *cmd = kw_command_lookup(text.data, text.len);
    if (!cmd || memchr(text.data, '\\', text.len)) return 0;
    size_t at = 0;
    while (at < facts->literal_count && !kw_arg_same(facts->literals[at].text, text)) at++;
    if (at == facts->literal_count && at < KW_SCRIPT_LITERALS_MAX) {
        facts->literals = kw_realloc(facts->literals, (at + 1) * sizeof(*facts->literals));
        facts->literals[facts->literal_count++] = (struct kw_script_literal){text, cmd};
    }
    if (kw_arg_is(&text, "time")) return KW_SCRIPT_NAMES_TIME;
    if (kw_arg_is(&text, "flushall") || kw_arg_is(&text, "flushdb"))
        return KW_SCRIPT_NAMES_WRITE | KW_SCRIPT_NAMES_FLUSH;
    if (kw_command_writes_queue(cmd)) return KW_SCRIPT_NAMES_WRITE | KW_SCRIPT_NAMES_QUEUE_WRITE;
    if (cmd->serving->how != KW_SERVE_PUBLISH) return cmd->flags & KW_CMD_WRITE ? KW_SCRIPT_NAMES_WRITE : 0;
    return KW_SCRIPT_NAMES_WRITE | (kw_arg_is(&text, "publish") ? KW_SCRIPT_NAMES_PUBLISH : KW_SCRIPT_NAMES_SPUBLISH);
}

/* Returns true if `math` is followed by a field other than random and randomseed. */
static bool selects_deterministic_function(struct kw_lua_scan scan) {
    struct kw_lua_token dot = kw_lua_token_next(&scan), field = kw_lua_token_next(&scan);
    return kw_lua_token_is(&dot, ".") && field.kind == KW_LUA_NAME && !kw_starts_with(field.data, field.len, "random");
}

/* Adds the literals to `facts`, which then borrows them from the text. Returns a set of enum kw_script_flag. */
static unsigned scan_tokens(struct kw_script_facts *facts, struct kw_lua_scan scan) {
    static const struct {
        const char *name;
        unsigned flags;
    } names[] = {
        {"getfenv", KW_SCRIPT_ENVIRONMENTS},
        {"setfenv", KW_SCRIPT_ENVIRONMENTS},
        {"setmetatable", KW_SCRIPT_METATABLES},
        {"getmetatable", KW_SCRIPT_METATABLES},
        {"debug", KW_SCRIPT_METATABLES},
        {"server", KW_SCRIPT_SERVER},
        {"os", KW_SCRIPT_MEASURES},
        {"collectgarbage", KW_SCRIPT_MEASURES},
        {"gcinfo", KW_SCRIPT_MEASURES},
        {"pcall", KW_SCRIPT_CATCHES},
        {"xpcall", KW_SCRIPT_CATCHES},
        {"coroutine", KW_SCRIPT_COROUTINES | KW_SCRIPT_CATCHES},
        {KW_SCRIPT_KEYSPACE_VARIABLE, KW_SCRIPT_COMPUTED_CALLS},
    };
    unsigned flags = 0;
    for (struct kw_lua_token token; (token = kw_lua_token_next(&scan)).kind != KW_LUA_END;) {
        if (kw_lua_token_is_ambiguous(&token)) flags |= KW_SCRIPT_ENVIRONMENTS | KW_SCRIPT_SERVER;
        if (token.kind == KW_LUA_STRING) flags |= add_literal(facts, (struct kw_arg){token.data, token.len});
        if (kw_lua_token_is(&token, "math") && !selects_deterministic_function(scan)) flags |= KW_SCRIPT_RANDOM;
        for (size_t i = 0; token.kind == KW_LUA_NAME && i < KW_ARRAY_LEN(names); i++)
            if (kw_lua_token_is(&token, names[i].name)) flags |= names[i].flags;
    }
    return flags;
}

/* ---- the whole text */

static bool uses_reply_of_publish(const struct kw_script_facts *facts) {
    uint64_t publish = 0;
    for (size_t i = 0; i < facts->literal_count; i++)
        publish |= (uint64_t)kw_arg_is(&facts->literals[i].text, "publish") << i;
    for (const struct kw_script_call *call = facts->calls; call && call < facts->calls + facts->call_count; call++)
        if (!call->is_statement && (call->is_computed || call->literals & publish)) return true;
    return false;
}

void kw_script_facts_init(struct kw_script_facts *facts, struct kw_arg text, bool is_library) {
    const struct kw_lua_scan body = {.at = text.data + kw_shebang_skip(text.data, text.len),
                                     .end = text.data + text.len};
    struct parser *p = kw_calloc(1, sizeof(*p));
    *facts = (struct kw_script_facts){.unused_keys = UINT64_MAX};
    p->facts = facts;
    p->text = text.data;
    p->is_library = is_library;
    p->flags = scan_tokens(facts, body);
    do {
        p->scan = body;
        p->token.data = text.data;
        p->line = 1;
        p->changed = p->deleted = false;
        p->variable_count = 0;
        p->steps += text.len / BYTES_PER_STEP;
        facts->call_count = facts->protection_count = 0;
        /* A client's script must not be taken for one that implements a command. */
        if (kw_starts_with(text.data, text.len, KW_DB_SCRIPT_MARK)) protect(p, text.data, " ");
        advance(p);
        parse_scope(p);
        KW_ASSERT(p->failed || (p->depth == 0 && p->level == 0));
        KW_ASSERT(p->failed || (p->value_count == 0 && p->name_count == 0));
        if (p->token.kind != KW_LUA_END || !kw_shebang_is_lua(text.data, text.len)) fail(p);
    } while (p->changed && !p->failed);
    facts->flags = p->flags | (p->failed ? KW_SCRIPT_ANY_CALL | KW_SCRIPT_GLOBALS | KW_SCRIPT_UNPARSED : 0);
    if (facts->flags & (KW_SCRIPT_UNDECLARED_KEYS | KW_SCRIPT_UNKNOWN_API)) facts->unused_keys = 0;
    if (p->deleted && p->jumps) facts->flags |= KW_SCRIPT_USE_AFTER_DELETE;
    if (uses_reply_of_publish(facts)) facts->flags |= KW_SCRIPT_COUNTS_SUBSCRIBERS;
    if (memmem(text.data, text.len, "randomseed", strlen("randomseed"))) facts->flags |= KW_SCRIPT_RANDOMSEED;
    if (memmem(text.data, text.len, "setresp", strlen("setresp")) ||
        memmem(text.data, text.len, "set_repl", strlen("set_repl")))
        facts->flags |= KW_SCRIPT_SETS_MODE;
    if (p->failed) facts->protection_count = 0; /* a syntax error must quote the client's text */
    kw_free(p->variables);
    kw_free(p);
}

void kw_script_facts_deinit(struct kw_script_facts *facts) {
    kw_free(facts->literals);
    kw_free(facts->calls);
    kw_free(facts->protections);
}

void kw_script_facts_append_protected(const struct kw_script_facts *facts, struct kw_arg text, size_t from,
                                      struct kw_str *out) {
    for (size_t i = 0; i < facts->protection_count; from = facts->protections[i++].offset) {
        KW_ASSERT(from <= facts->protections[i].offset && facts->protections[i].offset <= text.len);
        kw_str_append(out, text.data + from, facts->protections[i].offset - from);
        kw_str_append_text(out, facts->protections[i].text);
    }
    KW_ASSERT(from <= text.len);
    kw_str_append(out, text.data + from, text.len - from);
}
