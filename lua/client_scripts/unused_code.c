/*
 * Finds the top-level statements of these forms, as long as they contain no call outside of a function's body:
 *
 *   local function NAME(...) ... end
 *   local NAME = function(...) ... end
 *   local NAME = {...}
 *   redis.register_function('OTHER', ...)
 *   redis.register_function{function_name = 'OTHER', ...}
 *
 * A definition stays if its name occurs anywhere in the code that stays. Everything else always stays.
 */
#include "lua/client_scripts/unused_code.h"

#include <ctype.h>
#include <string.h>
#include <strings.h>

#include "base/alloc.h"
#include "base/table.h"
#include "lua/client_scripts/token.h"

struct statement {
    struct kw_table_node by_name; /* only of the first definition of a name */
    struct statement *same_name, *next_pending;
    size_t first, end;               /* tokens */
    const struct kw_lua_token *name; /* NULL for a registration */
    bool is_used;
};

struct library {
    struct kw_arg function;
    const char *definer;
    struct kw_lua_token *tokens; /* owned; several of KW_LUA_END follow the last, so that looking ahead is safe */
    size_t token_count;
    struct statement *statements; /* owned; those that can be removed, in order */
    size_t statement_count;
    struct kw_table definitions;
    struct statement *pending; /* used, but its names have yet to be followed */
};

enum { LOOKAHEAD = 8 };

static const char *const block_starts[] = {"function", "do", "if", "repeat", NULL};
static const char *const block_ends[] = {"end", "until", NULL};
static const char *const opening[] = {"(", "{", "[", NULL}, *const closing[] = {")", "}", "]", NULL};
static const char *const operators[] = {"and", "or", "not", NULL};

static bool is_at(const struct library *library, size_t at, const char *word) {
    return kw_lua_token_is(&library->tokens[at], word);
}

/* Returns false if Lua might read the text differently. */
static bool tokenize(struct library *library, struct kw_arg code) {
    struct kw_lua_scan scan = {.at = code.data, .end = code.data + code.len};
    struct kw_str tokens = {0};
    bool is_ambiguous = false;
    for (size_t ends = 0; ends < LOOKAHEAD;) {
        struct kw_lua_token token = kw_lua_token_next(&scan);
        kw_str_append(&tokens, &token, sizeof(token));
        is_ambiguous |= kw_lua_token_is_ambiguous(&token);
        ends += token.kind == KW_LUA_END;
    }
    library->tokens = memcpy(kw_malloc(tokens.len), tokens.data, tokens.len);
    library->token_count = tokens.len / sizeof(*library->tokens) - LOOKAHEAD;
    kw_str_deinit(&tokens);
    return !is_ambiguous && !scan.is_unterminated;
}

/* ---- Statements */

/* Returns the position after the token at `at`, or after the block or the brackets that it opens. */
static size_t skip(const struct library *library, size_t at) {
    long depth = 0;
    do {
        const struct kw_lua_token *token = &library->tokens[at++];
        depth += kw_lua_token_is_one_of(token, block_starts) || kw_lua_token_is_one_of(token, opening);
        depth -= kw_lua_token_is_one_of(token, block_ends) || kw_lua_token_is_one_of(token, closing);
    } while (depth > 0 && at < library->token_count);
    return at;
}

static bool can_end_expression(const struct kw_lua_token *token) {
    if (token->kind == KW_LUA_SYMBOL) return kw_lua_token_is_one_of(token, closing);
    return !kw_lua_token_is_one_of(token, operators);
}

/* Returns true if the brackets that open at `at` may make a call when they are evaluated. */
static bool has_call(const struct library *library, size_t at, size_t end) {
    for (at++; at < end; at = is_at(library, at, "function") ? skip(library, at) : at + 1) {
        bool starts_arguments =
            is_at(library, at, "(") || is_at(library, at, "{") || library->tokens[at].kind == KW_LUA_STRING;
        if (starts_arguments && can_end_expression(&library->tokens[at - 1])) return true;
    }
    return false;
}

/* Returns the position of the name that the arguments at `at` register, if that is one literal, or else 0. */
static size_t find_registered_name(const struct library *library, size_t at, size_t end) {
    size_t found = at + 1;
    if (is_at(library, at, "(") && is_at(library, at + 1, "{")) at++;
    if (is_at(library, at, "{")) {
        size_t count = 0;
        for (at++; at < end; at = skip(library, at)) {
            if (is_at(library, at, "[")) return 0; /* it could be another function_name */
            if (!is_at(library, at, "function_name") || !is_at(library, at + 1, "=")) continue;
            found = at + 2;
            count++;
        }
        if (count != 1) return 0;
    }
    bool is_whole = is_at(library, found + 1, ",") || is_at(library, found + 1, ";") || is_at(library, found + 1, "}");
    return library->tokens[found].kind == KW_LUA_STRING && is_whole ? found : 0;
}

static bool is_other_function(const struct library *library, const struct kw_lua_token *name) {
    for (size_t i = 0; i < name->len; i++)
        if (!isalnum((unsigned char)name->data[i]) && name->data[i] != '_') return false; /* such as an escape */
    return name->len != library->function.len || strncasecmp(name->data, library->function.data, name->len) != 0;
}

/* These return the end of the statement of their kind that starts at `at`, or 0. */
static size_t match_registration(const struct library *library, size_t at) {
    bool is_api = is_at(library, at, "redis") || is_at(library, at, "server");
    is_api = is_api && is_at(library, at + 1, ".") && is_at(library, at + 2, "register_function");
    if (!is_api && !(library->definer && is_at(library, at, library->definer))) return 0;
    size_t args = is_api ? at + 3 : at + 1;
    if (!is_at(library, args, "(") && !is_at(library, args, "{")) return 0;
    bool is_first = at == 0 || is_at(library, at - 1, ";");
    if (!is_first && (!can_end_expression(&library->tokens[at - 1]) || is_at(library, at - 1, "return"))) return 0;

    size_t end = skip(library, args), name = find_registered_name(library, args, end);
    return name && is_other_function(library, &library->tokens[name]) && !has_call(library, args, end) ? end : 0;
}

static size_t match_definition(const struct library *library, size_t at, const struct kw_lua_token **name) {
    if (!is_at(library, at, "local")) return 0;
    if (is_at(library, at + 1, "function")) {
        *name = &library->tokens[at + 2];
        return skip(library, at + 1);
    }
    if (!is_at(library, at + 2, "=") || !(is_at(library, at + 3, "function") || is_at(library, at + 3, "{"))) return 0;
    size_t end = skip(library, at + 3);
    *name = &library->tokens[at + 1];
    return is_at(library, at + 3, "{") && has_call(library, at + 3, end) ? 0 : end;
}

/* Anything else would continue the statement, or the one before it once this one is gone. */
static bool starts_next_statement(const struct library *library, size_t at) {
    const struct kw_lua_token *token = &library->tokens[at];
    return token->kind == KW_LUA_END || (token->kind == KW_LUA_NAME && !kw_lua_token_is_one_of(token, operators));
}

/* Returns true if the library has a variable of its own that looks like the API. */
static bool shadows_api(const struct library *library) {
    for (size_t at = 0; at < library->token_count; at = skip(library, at))
        if ((is_at(library, at, "redis") || is_at(library, at, "server")) && !is_at(library, at + 1, ".")) return true;
    return false;
}

static void find_statements(struct library *library) {
    enum { MIN_TOKENS = 4 };
    KW_ASSERT(library->tokens);
    bool is_api_shadowed = shadows_api(library);
    library->statements = kw_calloc(library->token_count / MIN_TOKENS + 1, sizeof(*library->statements));
    for (size_t at = 0; at < library->token_count;) {
        const struct kw_lua_token *name = NULL;
        size_t end = match_definition(library, at, &name);
        if (!name && !is_api_shadowed) end = match_registration(library, at);
        if (end && is_at(library, end, ";")) end++;
        if (end >= at + MIN_TOKENS && starts_next_statement(library, end)) {
            library->statements[library->statement_count++] = (struct statement){.first = at, .end = end, .name = name};
            at = end;
        } else {
            at = skip(library, at);
        }
    }
}

/* ---- Uses */

static struct statement *find_definition(const struct library *library, const struct kw_lua_token *name) {
    struct kw_table_node *node = kw_table_find(&library->definitions, name->data, name->len);
    return node ? KW_CONTAINER_OF(node, struct statement, by_name) : NULL;
}

static void add_definition(struct library *library, struct statement *statement) {
    struct statement *first = find_definition(library, statement->name);
    if (first) {
        statement->same_name = first->same_name;
        first->same_name = statement;
    } else {
        kw_table_add(&library->definitions, &statement->by_name, statement->name->data, statement->name->len);
    }
}

static void use_names(struct library *library, size_t at, size_t end) {
    for (; at < end; at++) {
        if (library->tokens[at].kind != KW_LUA_NAME) continue;
        struct statement *definition = find_definition(library, &library->tokens[at]);
        for (; definition && !definition->is_used; definition = definition->same_name) {
            definition->is_used = true;
            definition->next_pending = library->pending;
            library->pending = definition;
        }
    }
}

static void find_uses(struct library *library) {
    struct statement *statements = library->statements;
    for (size_t i = 0; i < library->statement_count; i++)
        if (statements[i].name) add_definition(library, &statements[i]);

    size_t at = 0;
    for (size_t i = 0; i < library->statement_count; at = statements[i++].end)
        use_names(library, at, statements[i].first);
    use_names(library, at, library->token_count);
    while (library->pending) {
        const struct statement *used = library->pending;
        library->pending = used->next_pending;
        use_names(library, used->first, used->end);
    }
}

/* ---- Output */

/* Lua counts "\r\n" and "\n\r" as one line break, so breaks that were apart must not meet. */
static void append_line_breaks(const char *at, const char *end, struct kw_str *out) {
    for (bool is_apart = true; at < end; at++) {
        bool is_break = *at == '\n' || *at == '\r';
        if (is_break && is_apart) kw_str_append(out, " ", 1);
        if (is_break) kw_str_append(out, at, 1);
        is_apart = !is_break;
    }
    kw_str_append(out, " ", 1);
}

void kw_unused_code_strip(struct kw_arg code, struct kw_arg function, const char *definer, struct kw_str *out) {
    struct library library = {.function = function, .definer = definer};
    if (tokenize(&library, code)) {
        find_statements(&library);
        find_uses(&library);
    }

    const char *at = code.data;
    for (size_t i = 0; i < library.statement_count; i++) {
        const struct statement *statement = &library.statements[i];
        if (statement->is_used) continue;
        const char *start = library.tokens[statement->first].data;
        const struct kw_lua_token *last = &library.tokens[statement->end - 1];
        KW_ASSERT(start >= at && statement->end <= library.token_count);
        kw_str_append(out, at, (size_t)(start - at));
        at = last->data + last->len;
        append_line_breaks(start, at, out);
    }
    kw_str_append(out, at, (size_t)(code.data + code.len - at));
    kw_table_deinit(&library.definitions);
    kw_free(library.statements);
    kw_free(library.tokens);
}
